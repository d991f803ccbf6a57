CREATE TABLE customer (id int PRIMARY KEY AUTO_INCREMENT, name varchar(50) UNIQUE, photo blob, details json);
CREATE TABLE purchase (
    id int PRIMARY KEY AUTO_INCREMENT,
    customer_id int,
    price decimal(12, 2),
    FOREIGN KEY (customer_id) REFERENCES customer (id)
);
CREATE TABLE diary (id int PRIMARY KEY AUTO_INCREMENT, line text);
CREATE VIEW spent AS SELECT name, sum(price) AS total FROM customer c JOIN purchase ON c.id = customer_id GROUP BY name;
CREATE EVENT tidy ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DELETE FROM diary;
CREATE FUNCTION gross(price decimal(12, 2)) RETURNS decimal(12, 2) RETURN price * 1.2;
CREATE PROCEDURE buy(who int, price decimal(12, 2)) INSERT INTO purchase VALUES (NULL, who, gross(price));
DELIMITER //
CREATE TRIGGER note AFTER INSERT ON purchase FOR EACH ROW BEGIN
    -- It's a trigger with a comment.
    INSERT INTO diary (line) VALUES (concat('bought; for ', NEW.price));
END//
DELIMITER ;
INSERT INTO customer (name, details) VALUES ('Zoë 🐘', '{"new": true}'), ('a\nSET @@SESSION.SQL_LOG_BIN= 0;\n', NULL);
-- Each pair of bytes.
INSERT INTO customer (name, photo)
    WITH RECURSIVE byte (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM byte WHERE n < 255)
    SELECT a.n, group_concat(char(a.n, b.n) ORDER BY b.n SEPARATOR '') FROM byte a, byte b GROUP BY a.n;
CALL buy(1, 10);
