CREATE EXTENSION vector;
CREATE TABLE item (id int PRIMARY KEY, name text, price numeric(12, 2), doc jsonb, raw bytea, near vector(3));
INSERT INTO item
SELECT n, 'item ' || n, n * 1.25, jsonb_build_object('n', n), sha256(n::text::bytea), ARRAY[n, n, 1]::vector
  FROM generate_series(1, 20000) AS n;
SELECT lo_from_bytea(4711, 'large object');
CREATE SEQUENCE invoice START 1000;
SELECT nextval('invoice');
CREATE ROLE app;
GRANT SELECT ON item TO app;
