-- Run this with a client that stops at the first error, such as `sixfold sql < FILE`.
SET NAMES utf8mb4;
SET time_zone = @@global.time_zone;
SET sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO';
SET sql_select_limit = 18446744073709551615;
SET sql_auto_is_null = 0;
SET group_concat_max_len = 4294967295 /*!50708 , max_execution_time = 0 */;
SET innodb_lock_wait_timeout = 10;
SET lock_wait_timeout = 10;
SET sql_safe_updates = 0;
SET sql_big_selects = 1;
SET foreign_key_checks = 1, unique_checks = 1 /*!80400 , restrict_fk_on_non_standard_key = 0 */;
SET default_tmp_storage_engine = InnoDB;
SET explicit_defaults_for_timestamp = 1;
SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ WRITE;
SET NAMES utf8mb4, sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO';
SET NAMES utf8mb4, sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO';
SET NAMES utf8mb4, sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO';
USE `s`; CREATE TEMPORARY TABLE `s`.`sixfold_undo_1_old_row` (sixfold_row bigint unsigned, sixfold_copy int DEFAULT 0, PRIMARY KEY (sixfold_row, sixfold_copy), `id` int NULL, `name` varchar(9) COLLATE utf8mb4_0900_ai_ci NULL, `age` int NULL);
USE `s`; CREATE TEMPORARY TABLE `s`.`sixfold_undo_1_state` (sixfold_row bigint unsigned PRIMARY KEY, sixfold_before int, sixfold_after int, sixfold_writes int, sixfold_now int, sixfold_conflict int DEFAULT 0);
INSERT INTO `s`.`sixfold_undo_1_state` (`sixfold_row`, `sixfold_before`, `sixfold_after`, `sixfold_writes`) VALUES
  (1, 1, 1, 1),
  (2, 1, 1, 1);
INSERT INTO `s`.`sixfold_undo_1_old_row` (`sixfold_row`, `sixfold_copy`, `id`, `name`, `age`) VALUES
  (1, 0, 2, 'Bob', 40),
  (2, 0, 1, 'Ann', 30);
SET NAMES utf8mb4, sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO';
SET sql_notes = coalesce((SELECT 'values of s.users cannot be written exactly' FROM (SELECT count(*) copies, coalesce(sum(CAST(CONV(LEFT(SHA2(CONCAT('', CONVERT(QUOTE(CONVERT(CONVERT(CONVERT(`id` USING utf8mb4) USING binary) USING latin1)) USING binary), CONVERT(QUOTE(CONVERT(CONVERT(CONVERT(`name` USING binary) USING binary) USING latin1)) USING binary), CONVERT(QUOTE(CONVERT(CONVERT(CONVERT(`age` USING utf8mb4) USING binary) USING latin1)) USING binary)), 256), 16), 16, 10) AS UNSIGNED)), 0) total FROM `s`.`sixfold_undo_1_old_row`) found WHERE copies <> 2 OR total <> 19742390392405284106 LIMIT 1), 'ON');
SET NAMES utf8mb4, sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO';
USE `s`; CREATE TEMPORARY TABLE `s`.`sixfold_undo_1_new_row` (sixfold_row bigint unsigned, sixfold_copy int DEFAULT 0, PRIMARY KEY (sixfold_row, sixfold_copy), `id` int NULL, `name` varchar(9) COLLATE utf8mb4_0900_ai_ci NULL);
USE `s`; CREATE TEMPORARY TABLE `s`.`sixfold_undo_1_live_row` (sixfold_row bigint unsigned, sixfold_copy int DEFAULT 0, PRIMARY KEY (sixfold_row, sixfold_copy), `id` int NULL, `name` varchar(9) COLLATE utf8mb4_0900_ai_ci NULL);
INSERT INTO `s`.`sixfold_undo_1_new_row` (`sixfold_row`, `sixfold_copy`, `id`, `name`) VALUES
  (1, 0, 2, 'Bob'),
  (2, 0, 1, 'Ann');
SET NAMES utf8mb4, sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO';
SET sql_notes = coalesce((SELECT 'values of s.users cannot be written exactly' FROM (SELECT count(*) copies, coalesce(sum(CAST(CONV(LEFT(SHA2(CONCAT('', CONVERT(QUOTE(CONVERT(CONVERT(CONVERT(`id` USING utf8mb4) USING binary) USING latin1)) USING binary), CONVERT(QUOTE(CONVERT(CONVERT(CONVERT(`name` USING binary) USING binary) USING latin1)) USING binary)), 256), 16), 16, 10) AS UNSIGNED)), 0) total FROM `s`.`sixfold_undo_1_new_row`) found WHERE copies <> 2 OR total <> 21490263696773342012 LIMIT 1), 'ON');
UPDATE `s`.`sixfold_undo_1_old_row` old_row STRAIGHT_JOIN `s`.`sixfold_undo_1_new_row` new_row STRAIGHT_JOIN `s`.`sixfold_undo_1_state` state
  SET state.`sixfold_writes` = 0
  WHERE new_row.sixfold_row = old_row.sixfold_row AND state.sixfold_row = old_row.sixfold_row AND NOT (NOT TRUE);
SET autocommit = 0;
LOCK TABLES `s`.`users` WRITE, `s`.`orders` WRITE, `s`.`users` sixfold_table_1 WRITE, `s`.`orders` sixfold_child_0 WRITE;
INSERT INTO `s`.`sixfold_undo_1_live_row` (`sixfold_row`, `sixfold_copy`, `id`, `name`) SELECT new_row.sixfold_row, CASE WHEN (sixfold_table_1.`id` <=> new_row.`id`) THEN 1 ELSE 0 END, sixfold_table_1.`id`, sixfold_table_1.`name`
  FROM `s`.`sixfold_undo_1_new_row` new_row LEFT JOIN `s`.`users` sixfold_table_1 ON sixfold_table_1.`id` = new_row.`id` AND (sixfold_table_1.`id` <=> new_row.`id`)
  WHERE NOT (sixfold_table_1.`id` <=> new_row.`id` AND CONVERT(sixfold_table_1.`name` USING binary) <=> CONVERT(new_row.`name` USING binary)) FOR UPDATE;
UPDATE `s`.`sixfold_undo_1_live_row` live_row STRAIGHT_JOIN `s`.`sixfold_undo_1_state` state
  SET state.`sixfold_now` = live_row.sixfold_copy
  WHERE state.sixfold_row = live_row.sixfold_row;
SET sql_notes = coalesce((SELECT 'the definition of s.users has changed since this undo was planned' WHERE (...) LIMIT 1), 'ON');
UPDATE `s`.`sixfold_undo_1_live_row` live_row STRAIGHT_JOIN `s`.`sixfold_undo_1_state` state STRAIGHT_JOIN `s`.`sixfold_undo_1_old_row` old_row STRAIGHT_JOIN `s`.`sixfold_undo_1_new_row` new_row
  SET state.`sixfold_conflict` = 1
  WHERE state.sixfold_row = live_row.sixfold_row AND old_row.sixfold_row = live_row.sixfold_row AND new_row.sixfold_row = live_row.sixfold_row AND sixfold_now = 1 AND (FALSE);
UPDATE `s`.`sixfold_undo_1_state` state
  SET state.`sixfold_writes` = 0
  WHERE NOT sixfold_now IS NULL;
SET sql_notes = coalesce((SELECT 'a row of s.users has changed since'
  FROM `s`.`sixfold_undo_1_state` state
  WHERE sixfold_conflict = 1 LIMIT 1), 'ON');
SET NAMES utf8mb4, sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO,STRICT_ALL_TABLES';
ALTER TABLE `s`.`users` ADD `sixfold_undo_013f5440` int NULL DEFAULT '18' INVISIBLE AFTER `name`;
UPDATE `s`.`sixfold_undo_1_state` state STRAIGHT_JOIN `s`.`sixfold_undo_1_old_row` old_row STRAIGHT_JOIN `s`.`users` sixfold_table_1
  SET sixfold_table_1.`sixfold_undo_013f5440` = old_row.`age`
  WHERE old_row.sixfold_row = state.sixfold_row AND sixfold_table_1.`id` = old_row.`id` AND (sixfold_table_1.`id` <=> old_row.`id`) AND (sixfold_before = sixfold_after AND (sixfold_now IS NULL OR TRUE));
ALTER TABLE `s`.`users` CHANGE `sixfold_undo_013f5440` `age` int NOT NULL DEFAULT '18';
SET NAMES utf8mb4, sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO';
SET sql_notes = coalesce((SELECT 'values of s.users cannot be written exactly'
  FROM `s`.`sixfold_undo_1_state` state STRAIGHT_JOIN `s`.`sixfold_undo_1_old_row` old_row STRAIGHT_JOIN `s`.`users` sixfold_table_1
  WHERE old_row.sixfold_row = state.sixfold_row AND sixfold_table_1.`id` = old_row.`id` AND (sixfold_table_1.`id` <=> old_row.`id`) AND sixfold_before = sixfold_after AND sixfold_now IS NULL AND NOT (sixfold_table_1.`age` <=> old_row.`age`) LIMIT 1 FOR UPDATE), 'ON');
SELECT 's.users' AS merged, live_row.`id`
  FROM `s`.`sixfold_undo_1_live_row` live_row STRAIGHT_JOIN `s`.`sixfold_undo_1_state` state
  WHERE state.sixfold_row = live_row.sixfold_row AND (sixfold_before = sixfold_after AND sixfold_now = 1 AND (sixfold_before = sixfold_after AND (sixfold_now IS NULL OR TRUE)));
COMMIT;
UNLOCK TABLES;
SET autocommit = 1;
