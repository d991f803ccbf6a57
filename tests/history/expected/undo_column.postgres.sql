-- Run this with a client that stops at the first error, such as `sixfold sql < FILE`.
BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE;
SET LOCAL transaction_timeout = 0; SET LOCAL statement_timeout = 0; SET LOCAL idle_session_timeout = 0; SET LOCAL idle_in_transaction_session_timeout = 0; SET LOCAL lock_timeout = '10s';
SET LOCAL client_encoding = 'UTF8'; SET LOCAL standard_conforming_strings = on; SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL quote_all_identifiers = off; SET LOCAL DateStyle = 'ISO, YMD'; SET LOCAL IntervalStyle = postgres; SET LOCAL TimeZone = 'UTC'; SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = hex; SET LOCAL lc_monetary = 'C'; SET LOCAL xmloption = content; SET LOCAL array_nulls = on; SET LOCAL row_security = off; SET LOCAL jit = off; SET LOCAL random_page_cost = 0.25; SET LOCAL work_mem = '64MB'; SET LOCAL default_statistics_target = 10; SET LOCAL track_counts = on; SET LOCAL session_replication_role = replica;
SET LOCAL TimeZone TO DEFAULT; SELECT pg_catalog.set_config('search_path', pg_catalog.concat_ws(', ', 'pg_catalog', nullif(reset_val, '')), true) FROM pg_catalog.pg_settings WHERE name = 'search_path';
SET LOCAL check_function_bodies = off;
SET LOCAL TimeZone TO DEFAULT; SELECT pg_catalog.set_config('search_path', pg_catalog.concat_ws(', ', 'pg_catalog', nullif(reset_val, '')), true) FROM pg_catalog.pg_settings WHERE name = 'search_path';
CREATE TEMPORARY TABLE pg_temp.sixfold_undo_1_old_row (sixfold_row bigint, sixfold_copy int DEFAULT 0, PRIMARY KEY (sixfold_row, sixfold_copy), "id" integer, "name" character varying(9), "age" integer) ON COMMIT DROP;
CREATE TEMPORARY TABLE pg_temp.sixfold_undo_1_state (sixfold_row bigint PRIMARY KEY, sixfold_before int, sixfold_after int, sixfold_writes int, sixfold_now int, sixfold_conflict int DEFAULT 0) ON COMMIT DROP;
INSERT INTO pg_temp.sixfold_undo_1_state ("sixfold_row", "sixfold_before", "sixfold_after", "sixfold_writes") OVERRIDING SYSTEM VALUE VALUES
  (1, 1, 1, 1),
  (2, 1, 1, 1);
INSERT INTO pg_temp.sixfold_undo_1_old_row ("sixfold_row", "sixfold_copy", "id", "name", "age") OVERRIDING SYSTEM VALUE VALUES
  (1, 0, '2', 'Bob', '40'),
  (2, 0, '1', 'Ann', '30');
SET LOCAL client_encoding = 'UTF8'; SET LOCAL standard_conforming_strings = on; SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL quote_all_identifiers = off; SET LOCAL DateStyle = 'ISO, YMD'; SET LOCAL IntervalStyle = postgres; SET LOCAL TimeZone = 'UTC'; SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = hex; SET LOCAL lc_monetary = 'C'; SET LOCAL xmloption = content; SET LOCAL array_nulls = on; SET LOCAL row_security = off; SET LOCAL jit = off;
DO $undo$ #variable_conflict use_column
DECLARE problem text; BEGIN
  FOR problem IN SELECT 'values of s.users cannot be written exactly' FROM (SELECT count(*) copies, coalesce(sum(hashtextextended(ROW("id", "name", "age")::text, 0)), 0) total FROM pg_temp.sixfold_undo_1_old_row) found WHERE copies <> 2 OR total <> 2220583607844370494
  LOOP RAISE USING MESSAGE = problem; END LOOP;
END $undo$;
ANALYZE pg_temp.sixfold_undo_1_old_row, pg_temp.sixfold_undo_1_state;
SET LOCAL TimeZone TO DEFAULT; SELECT pg_catalog.set_config('search_path', pg_catalog.concat_ws(', ', 'pg_catalog', nullif(reset_val, '')), true) FROM pg_catalog.pg_settings WHERE name = 'search_path';
CREATE TEMPORARY TABLE pg_temp.sixfold_undo_1_new_row (sixfold_row bigint, sixfold_copy int DEFAULT 0, PRIMARY KEY (sixfold_row, sixfold_copy), "id" integer, "name" character varying(9)) ON COMMIT DROP;
CREATE TEMPORARY TABLE pg_temp.sixfold_undo_1_live_row (sixfold_row bigint, sixfold_copy int DEFAULT 0, PRIMARY KEY (sixfold_row, sixfold_copy), "id" integer, "name" character varying(9)) ON COMMIT DROP;
INSERT INTO pg_temp.sixfold_undo_1_new_row ("sixfold_row", "sixfold_copy", "id", "name") OVERRIDING SYSTEM VALUE VALUES
  (1, 0, '2', 'Bob'),
  (2, 0, '1', 'Ann');
SET LOCAL client_encoding = 'UTF8'; SET LOCAL standard_conforming_strings = on; SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL quote_all_identifiers = off; SET LOCAL DateStyle = 'ISO, YMD'; SET LOCAL IntervalStyle = postgres; SET LOCAL TimeZone = 'UTC'; SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = hex; SET LOCAL lc_monetary = 'C'; SET LOCAL xmloption = content; SET LOCAL array_nulls = on; SET LOCAL row_security = off; SET LOCAL jit = off;
DO $undo$ #variable_conflict use_column
DECLARE problem text; BEGIN
  FOR problem IN SELECT 'values of s.users cannot be written exactly' FROM (SELECT count(*) copies, coalesce(sum(hashtextextended(ROW("id", "name")::text, 0)), 0) total FROM pg_temp.sixfold_undo_1_new_row) found WHERE copies <> 2 OR total <> 575645368850941773
  LOOP RAISE USING MESSAGE = problem; END LOOP;
END $undo$;
ANALYZE pg_temp.sixfold_undo_1_new_row;
UPDATE pg_temp.sixfold_undo_1_state state SET "sixfold_writes" = 0
  FROM pg_temp.sixfold_undo_1_old_row old_row, pg_temp.sixfold_undo_1_new_row new_row
  WHERE new_row.sixfold_row = old_row.sixfold_row AND state.sixfold_row = old_row.sixfold_row AND NOT (NOT TRUE);
DO $undo$ #variable_conflict use_column
DECLARE problem text; BEGIN
  FOR attempt IN 1..17 LOOP BEGIN
    PERFORM set_config('lock_timeout', least(100 * attempt, 700)::text, true);
    LOCK TABLE "s"."users" IN ACCESS EXCLUSIVE MODE; LOCK TABLE ONLY "s"."users" IN EXCLUSIVE MODE;
    PERFORM set_config('lock_timeout', '10s', true);
    RETURN;
  EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
    IF attempt = 17 THEN RAISE; END IF;
    PERFORM pg_sleep(0.1);
  END; END LOOP;
END $undo$;
INSERT INTO pg_temp.sixfold_undo_1_live_row ("sixfold_row", "sixfold_copy", "id", "name") OVERRIDING SYSTEM VALUE SELECT new_row.sixfold_row, CASE WHEN (record_image_eq(ROW(sixfold_table_1."id"), ROW(new_row."id")) OR ROW(sixfold_table_1."id")::text = ROW(new_row."id")::text) THEN 1 ELSE 0 END, sixfold_table_1."id", sixfold_table_1."name"
  FROM pg_temp.sixfold_undo_1_new_row new_row LEFT JOIN ONLY "s"."users" sixfold_table_1 ON sixfold_table_1."id" = new_row."id" AND (record_image_eq(ROW(sixfold_table_1."id"), ROW(new_row."id")) OR ROW(sixfold_table_1."id")::text = ROW(new_row."id")::text)
  WHERE NOT (record_image_eq(ROW(sixfold_table_1."id", sixfold_table_1."name"), ROW(new_row."id", new_row."name")) OR ROW(sixfold_table_1."id", sixfold_table_1."name")::text = ROW(new_row."id", new_row."name")::text);
UPDATE pg_temp.sixfold_undo_1_state state SET "sixfold_now" = live_row.sixfold_copy
  FROM pg_temp.sixfold_undo_1_live_row live_row
  WHERE state.sixfold_row = live_row.sixfold_row;
ANALYZE pg_temp.sixfold_undo_1_state, pg_temp.sixfold_undo_1_live_row;
DO $undo$ #variable_conflict use_column
DECLARE problem text; BEGIN
  FOR problem IN SELECT 'the definition of s.users has changed since this undo was planned' WHERE (...)
  LOOP RAISE USING MESSAGE = problem; END LOOP;
END $undo$;
UPDATE pg_temp.sixfold_undo_1_state state SET "sixfold_conflict" = 1
  FROM pg_temp.sixfold_undo_1_live_row live_row, pg_temp.sixfold_undo_1_old_row old_row, pg_temp.sixfold_undo_1_new_row new_row
  WHERE state.sixfold_row = live_row.sixfold_row AND old_row.sixfold_row = live_row.sixfold_row AND new_row.sixfold_row = live_row.sixfold_row AND sixfold_now = 1 AND (FALSE);
UPDATE pg_temp.sixfold_undo_1_state state SET "sixfold_writes" = 0
  WHERE NOT sixfold_now IS NULL;
DO $undo$ #variable_conflict use_column
DECLARE problem text; BEGIN
  FOR problem IN SELECT 'a row of s.users has changed since'
  FROM pg_temp.sixfold_undo_1_state state
  WHERE sixfold_conflict = 1
  LOOP RAISE USING MESSAGE = problem; END LOOP;
END $undo$;
SET LOCAL TimeZone TO DEFAULT; SELECT pg_catalog.set_config('search_path', pg_catalog.concat_ws(', ', 'pg_catalog', nullif(reset_val, '')), true) FROM pg_catalog.pg_settings WHERE name = 'search_path';
ALTER TABLE s.users ADD COLUMN age integer DEFAULT 18;
UPDATE ONLY "s"."users" sixfold_table_1 SET "age" = old_row."age"
  FROM pg_temp.sixfold_undo_1_state state, pg_temp.sixfold_undo_1_old_row old_row
  WHERE old_row.sixfold_row = state.sixfold_row AND sixfold_table_1."id" = old_row."id" AND (record_image_eq(ROW(sixfold_table_1."id"), ROW(old_row."id")) OR ROW(sixfold_table_1."id")::text = ROW(old_row."id")::text) AND (sixfold_before = sixfold_after AND (sixfold_now IS NULL OR TRUE));
ALTER TABLE s.users ALTER age SET NOT NULL;
ALTER TABLE ONLY s.users ALTER age SET DEFAULT 18;
SET LOCAL client_encoding = 'UTF8'; SET LOCAL standard_conforming_strings = on; SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL quote_all_identifiers = off; SET LOCAL DateStyle = 'ISO, YMD'; SET LOCAL IntervalStyle = postgres; SET LOCAL TimeZone = 'UTC'; SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = hex; SET LOCAL lc_monetary = 'C'; SET LOCAL xmloption = content; SET LOCAL array_nulls = on; SET LOCAL row_security = off; SET LOCAL jit = off;
DO $undo$ #variable_conflict use_column
DECLARE problem text; BEGIN
  FOR problem IN SELECT 'values of s.users cannot be written exactly'
  FROM pg_temp.sixfold_undo_1_state state CROSS JOIN pg_temp.sixfold_undo_1_old_row old_row CROSS JOIN ONLY "s"."users" sixfold_table_1
  WHERE old_row.sixfold_row = state.sixfold_row AND sixfold_table_1."id" = old_row."id" AND (record_image_eq(ROW(sixfold_table_1."id"), ROW(old_row."id")) OR ROW(sixfold_table_1."id")::text = ROW(old_row."id")::text) AND sixfold_before = sixfold_after AND sixfold_now IS NULL AND NOT (record_image_eq(ROW(sixfold_table_1."age"), ROW(old_row."age")) OR ROW(sixfold_table_1."age")::text = ROW(old_row."age")::text)
  LOOP RAISE USING MESSAGE = problem; END LOOP;
END $undo$;
SELECT 's.users' AS merged, live_row."id"
  FROM pg_temp.sixfold_undo_1_live_row live_row CROSS JOIN pg_temp.sixfold_undo_1_state state
  WHERE state.sixfold_row = live_row.sixfold_row AND (sixfold_before = sixfold_after AND sixfold_now = 1 AND (sixfold_before = sixfold_after AND (sixfold_now IS NULL OR TRUE)));
COMMIT;
ANALYZE "s"."users";
