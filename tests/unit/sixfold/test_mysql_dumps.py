"""What `sixfold sql` changes in a script for MySQL, and what it must leave as it is."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sixfold.mysql.dumps import adapted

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
    "around",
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
def test_data_stays_and_the_next_statement_is_found(around: bytes) -> None:
    script = around % (b"\n" + _LOG_OFF + b"CREATE DEFINER=`root`@`%` \n") + b"\n"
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
