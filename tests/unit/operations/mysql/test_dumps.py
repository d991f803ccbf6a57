"""What `sixfold sql` changes in a script for MySQL, and what it must leave as it is."""

import gzip

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.errors import CommandFailed
from operations.mysql.dumps import adapted
from sixfold.connections.client_input import decoded_script

_LOG_OFF = b"SET @@SESSION.SQL_LOG_BIN= 0;\n"


def _adapted(script, chunk_bytes=1000, tell=print):
    chunks = (script[at : at + chunk_bytes] for at in range(0, len(script), chunk_bytes))
    return b"".join(adapted(chunks, tell))


def test_the_log_stays_on_and_lines_keep_their_numbers() -> None:
    gtids = b"SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ '3e11fa47-71ca:1-5,\n4e11fa47:1-3:7';\n"
    log_back = b"SET @@SESSION.SQL_LOG_BIN = @MYSQLDUMP_TEMP_LOG_BIN;\r\n"
    told = []
    assert _adapted(_LOG_OFF + gtids + b"DO 1;\n" + log_back, tell=told.append) == b"\n\n\nDO 1;\n\n"
    assert len(told) == 1


@pytest.mark.parametrize(
    "context",
    [
        b"SELECT 'it''s \\' %s\\\\';",
        b'SELECT "it\'s \\" %s";',
        b"SELECT 1 AS `it's\\`, 2 AS `%s`;",
        b"/* it's %s */",
        b"-- it's\n# it's\nSELECT 1--'%s';",
        b"/*!50003 SELECT '*/ %s' */;",
        b"/*!50003 SET sql_mode = 'NO_BACKSLASH_ESCAPES' */ ;\nSELECT '\\', '%s';",
        b"SELECT _binary '\xff\x00\\\n%s';",
    ],
)
def test_data_stays_and_the_next_statement_is_found(context: bytes) -> None:
    script = context % (b"\n" + _LOG_OFF + b"CREATE DEFINER=`root`@`%` \n") + b"\n"
    for chunk_bytes in (1, 7, 1000):
        assert _adapted(script + _LOG_OFF, chunk_bytes) == script + b"\n"


@pytest.mark.parametrize(
    "form",
    [
        b"/*!50013 DEFINER=%s SQL SECURITY DEFINER */\n",
        b"/*!50003 CREATE*/ /*!50017 DEFINER=%s*/ /*!50003 TRIGGER `t` BEFORE INSERT\n",
        b"CREATE DEFINER=%s FUNCTION `f`() RETURNS text RETURN 'DEFINER=`root`@`localhost`';;\n",
    ],
)
def test_only_root_loses_its_objects(form: bytes) -> None:
    assert _adapted(form % b"`root`@`localhost`") == form % b"CURRENT_USER"
    assert _adapted(form % b"`shop`@`%`") == form % b"`shop`@`%`"


def test_the_schema_mysql_is_left_out() -> None:
    database = b"CREATE DATABASE /*!32312 IF NOT EXISTS*/ `%s`;\nUSE `%s`;\nDROP TABLE `user`;\n"
    own, other = database % (b"mysql", b"mysql"), database % (b"mysql2", b"mysql2")
    end = b"/*!40103 SET TIME_ZONE=@OLD_TIME_ZONE */;\n"
    assert _adapted(own + other + own + end) == b"\n\n\n" + other + b"\n\n\n" + end


@given(st.lists(st.sampled_from([*"'\"`\\;\n\r #é", "-- ", "/*", "/*!", "*/"])), st.integers(1, 9))
@settings(derandomize=True)
def test_no_byte_is_lost(pieces: list[str], chunk_bytes: int) -> None:
    script = "".join(pieces).encode()
    assert _adapted(script, chunk_bytes) == script


def test_the_views_of_the_schema_mysql_are_left_out_only_in_a_dump_of_it() -> None:
    views = b"USE `mysql`;\nDROP VIEW `user`;\n"
    assert _adapted(views) == views
    before = b"CREATE DATABASE /*!32312 IF NOT EXISTS*/ `mysql`;\nUSE `shop`;\n"
    assert _adapted(before + views) == b"\nUSE `shop`;\n\n\n"


_DUMP = b"/*!40101 SET NAMES utf8mb4 */;\n"
_TABLE = _DUMP + b"CREATE TABLE `t` (\n"


@pytest.mark.parametrize(
    ("before", "form", "old", "new"),
    [
        (b"", b"%s \n", b"/*M!999999\\- enable the sandbox mode */", b""),
        (
            b"",
            b"/*!50003 SET sql_mode  = '%s' */ ;\n",
            b"ANSI_QUOTES,NO_AUTO_CREATE_USER,DB2",
            b"ANSI_QUOTES",
        ),
        (b"", b'CREATE DEFINER=%s PROCEDURE "p"()\n', b'"root"@"localhost"', b"CURRENT_USER"),
        (_TABLE, b"  `a` text DEFAULT %s COMMENT ' DEFAULT f()',\n", b"'it''s'", b"('it''s')"),
        (_TABLE, b"  `a` date DEFAULT %s,\n", b"current_timestamp()", b"(current_timestamp())"),
        (_TABLE, b"  `uuid` %s NOT NULL,\n", b"uuid", b"char(36)"),
        (_TABLE, b"  %sCHECK (`a` > 0)\n", b"CONSTRAINT `CONSTRAINT_1` ", b""),
        (_TABLE, b") ENGINE=Aria%s COMMENT=' PAGE_CHECKSUM=1';\n", b" PAGE_CHECKSUM=1 ROW_FORMAT=PAGE", b""),
        (_TABLE, b") COLLATE=%s;\r\n", b"utf8mb4_uca1400_ai_ci", b"utf8mb4_0900_ai_ci"),
    ],
)
def test_what_only_mysql_57_and_mariadb_accept_is_changed(before, form, old, new) -> None:
    assert _adapted(before + form % old) == before + form % new


def test_generated_columns_get_default_and_other_values_stay() -> None:
    table = (
        _TABLE
        + b"  `a` text COMMENT ' GENERATED ALWAYS AS ',\n  `g` int GENERATED ALWAYS AS (1) STORED\n);\n"
    )
    rows = (
        b"INSERT INTO `t` VALUES ('),(\\',utf8mb4_uca1400_ai_ci',#),(NULL,#);\n"
        b"INSERT INTO `t` VALUES\n('',#),\n('\\\\',#);\n"
        b"INSERT INTO `t` (`g`, `a`) VALUES (#,'a');\n"
        b"INSERT INTO `t` (`a`) VALUES ('a');\nINSERT INTO `u` VALUES\n(1,2);\n"
    )
    assert _adapted(table + rows.replace(b"#", b"1")) == table + rows.replace(b"#", b"DEFAULT")


def test_a_table_of_mysql_84_stays_as_it_is() -> None:
    script = _TABLE + (
        b"  `a` datetime(3) DEFAULT CURRENT_TIMESTAMP(3),\n  `b` text DEFAULT (_utf8mb4'x'),\n"
        b"  `c` char(36) DEFAULT (uuid()),\n  `d` char(3) DEFAULT 'f()',\n  `e` text DEFAULT NULL\n) ENGINE=InnoDB;\n"
    )
    assert _adapted(script) == script


@pytest.mark.parametrize("declared", ["/*!40101 SET NAMES %s */;\r\n", "SET client_encoding = '%s';\r\n"])
def test_a_script_in_utf_16_must_not_declare_another_encoding(declared) -> None:
    saved = gzip.compress((declared % "UTF8").encode("utf-16"))
    assert b"".join(decoded_script([saved])) == (declared % "UTF8").encode()
    with pytest.raises(CommandFailed, match="UTF-16, but declares the encoding latin1"):
        next(decoded_script([(declared % "latin1").encode("utf-16")]))


@pytest.mark.parametrize(
    ("version", "added"), [(b"5.7.44-log", b" COLLATE utf8mb4_general_ci"), (b"8.0.33", b"")]
)
def test_utf8mb4_keeps_the_default_collation_of_an_old_server(version, added) -> None:
    dump = (
        b"-- Server version\t%s\n/*!40101 SET NAMES utf8mb4 */;\n"
        % version
        + b"CREATE DATABASE /*!32312 IF NOT EXISTS*/ `d` /*!40100 DEFAULT CHARACTER SET utf8mb4@ */;\n"
        b"CREATE TABLE `t` (\n  `a` text CHARACTER SET utf8mb4@ COMMENT 'CHARSET=utf8mb4',\n"
        b"  `b` text CHARACTER SET utf8mb4 COLLATE utf8mb4_bin\n) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4@;\n"
    )
    assert _adapted(dump.replace(b"@", b"")) == dump.replace(b"@", added)


def test_a_trigger_loses_its_last_semicolon_and_a_string_keeps_it() -> None:
    trigger = b"/*!50003 CREATE*/ /*!50003 TRIGGER g BEFORE INSERT ON t FOR EACH ROW BEGIN SET @a = '; */;;\n'; END%s */;;\n"
    assert _adapted(trigger % b";") == trigger % b""
