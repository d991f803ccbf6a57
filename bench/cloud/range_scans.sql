-- Sums four ranges of 100 accounts, which are two or three blocks each, and updates one account.
\set a random(1, 100000 * :scale - 99)
\set b random(1, 100000 * :scale - 99)
\set c random(1, 100000 * :scale - 99)
\set d random(1, 100000 * :scale - 99)
\set aid random(1, 100000 * :scale)
\set delta random(-5000, 5000)
BEGIN;
SELECT sum(abalance) FROM pgbench_accounts WHERE aid BETWEEN :a AND :a + 99;
SELECT sum(abalance) FROM pgbench_accounts WHERE aid BETWEEN :b AND :b + 99;
SELECT sum(abalance) FROM pgbench_accounts WHERE aid BETWEEN :c AND :c + 99;
SELECT sum(abalance) FROM pgbench_accounts WHERE aid BETWEEN :d AND :d + 99;
UPDATE pgbench_accounts SET abalance = abalance + :delta WHERE aid = :aid;
END;
