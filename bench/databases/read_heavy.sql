-- Reads one account by its key, and sums a range of 1,000 accounts, which is about 17 pages.
\set aid random(1, 100000 * :scale)
\set first random(1, 100000 * :scale - 999)
\set last :first + 999
SELECT abalance FROM pgbench_accounts WHERE aid = :aid;
SELECT sum(abalance) FROM pgbench_accounts WHERE aid BETWEEN :first AND :last;
