"""Rewrites what MySQL 8.4 rejects in dumps of MySQL 5.7 and MariaDB.

The rewriter receives the lines that begin as code, and returns one line for each. Apart from sql_mode, it
changes nothing until it has seen a line that only a dump has, and it changes no stored value.
"""

import re
from collections.abc import Callable
from typing import Final

_NAME: Final = rb"`(?:[^`]|``)++`"
_STRING: Final = rb"'(?:[^'\\]++|\\.|'')*+'"

_OF_A_DUMP: Final = b"/*!40101 SET "
_SANDBOX: Final = re.compile(rb"/\*M?!999999\\- enable the sandbox mode \*/")
_SQL_MODE: Final = re.compile(rb"((?:/\*!\d+ )?SET (?:SESSION |@@)?sql_mode\s*=\s*')([\w,]+)", re.I)
REMOVED_MODES: Final = frozenset(
    b"NO_AUTO_CREATE_USER NO_FIELD_OPTIONS NO_KEY_OPTIONS NO_TABLE_OPTIONS IGNORE_BAD_TABLE_OPTIONS"
    b" DB2 MAXDB MSSQL MYSQL323 MYSQL40 ORACLE POSTGRESQL".split()
)
"""None of them changes a result. A dump lists the parts of a combined mode such as POSTGRESQL beside its name."""

_NO_KEY_CHECKS: Final = b"/*!40014 SET @OLD_FOREIGN_KEY_CHECKS=@@FOREIGN_KEY_CHECKS, FOREIGN_KEY_CHECKS=0 */;"
_ANY_FOREIGN_KEY: Final = b" /*!80400 SET restrict_fk_on_non_standard_key=OFF */;"
"""Before 8.4, a foreign key could refer to columns that are not unique."""

_CREATE_TABLE: Final = re.compile(rb"CREATE TABLE (?:IF NOT EXISTS )?(%s) \(\s*$" % _NAME)
_COLUMN: Final = re.compile(rb"  (%s) (\w+)" % _NAME)
_LARGE_TYPE: Final = re.compile(rb"(?:tiny|medium|long)?(?:text|blob)")
_DEFAULT: Final = rb" DEFAULT (%s|-?\d[\w.]*|\w+\((?:%s|[^'()]|\((?:%s|[^'()])*\))*\))" % ((_STRING,) * 3)
_NOW: Final = re.compile(rb"(?:current_timestamp|now)\(", re.I)
_NUMBERED_CONSTRAINT: Final = re.compile(rb"^  CONSTRAINT `(?:CONSTRAINT_)?\d+` (?=CHECK|FOREIGN KEY)")
"""MariaDB numbers the constraints of each table, but in MySQL their names must be unique in the database."""
_OTHER_OPTIONS: Final = rb" (?:PAGE_CHECKSUM=\d|TRANSACTIONAL=\d|ROW_FORMAT=(?:FIXED|PAGE))"

_COLLATION: Final = rb"\butf8mb[34]_(?:uca1400_\w+|nopad_bin)"
_COLLATIONS: Final = {
    b"utf8mb4_bin": b"utf8mb4_0900_bin",
    b"utf8mb4_uca1400_ai_ci": b"utf8mb4_0900_ai_ci",
    b"utf8mb4_uca1400_as_ci": b"utf8mb4_0900_as_ci",
    b"utf8mb4_uca1400_as_cs": b"utf8mb4_0900_as_cs",
    b"utf8mb3_uca1400_ai_ci": b"utf8mb3_unicode_520_ci",
}
"""By MariaDB's name without `_nopad`."""

_OLD_SERVER: Final = re.compile(rb"-- Server version\s+(?:5\.|10\.\S*MariaDB)")
"""These servers omit utf8mb4_general_ci, which is their default. MySQL 8 has another one."""
_BARE_UTF8MB4: Final = rb"\b(?:CHARSET[= ]|CHARACTER SET )utf8mb4\b(?!\s+COLLATE)"
_DATABASE: Final = re.compile(rb"(?:CREATE|ALTER) DATABASE ")
_ROUTINE: Final = re.compile(rb"CREATE DEFINER=\S+ (?:FUNCTION|PROCEDURE) ")

_INSERT: Final = re.compile(rb"(?:INSERT|REPLACE) +(?:IGNORE )?INTO (%s) (\(.*?`\) )?VALUES" % _NAME)
_ROW: Final = re.compile(rb"\(((?:%s|[^'()])*+)\)" % _STRING)
_VALUE: Final = re.compile(rb"(?:%s|[^',])++" % _STRING)


class OtherServerDump:
    """The rewriter for one script. It tracks whether the script is a dump, and the columns of the last
    created table.
    """

    def __init__(self, notify: Callable[[str], None]) -> None:
        self._notify = notify
        self._is_dump = False
        self._omits_collation = False
        self._open_parentheses = 0
        """More than 0 within the parameters of a routine."""
        self._in_definition = False
        self._table = b""
        self._is_generated: dict[bytes, bool] = {}
        """Whether each column is generated, in the table's order."""
        self._generated_values: list[int] = []
        """The positions of generated columns in the rows of the current INSERT."""

    def adapted(self, line: bytes) -> bytes:
        if found := _SANDBOX.match(line):
            return line[found.end() :]
        if found := _SQL_MODE.match(line):
            return found[1] + self._modes(found[2].split(b",")) + line[found.end() :]
        self._omits_collation = self._omits_collation or _OLD_SERVER.match(line) is not None
        self._is_dump = self._is_dump or line.startswith(_OF_A_DUMP)
        if not self._is_dump:
            return line
        if found := _INSERT.match(line):
            names = re.findall(_NAME, found[2]) if found[2] else list(self._is_generated)
            generated = [at for at, name in enumerate(names) if self._is_generated.get(name)]
            self._generated_values = generated if found[1] == self._table else []
            return found[0] + self._rows(line[found.end() :])
        if line.startswith(b"("):
            return self._rows(line)
        self._generated_values = []
        if line.startswith(_NO_KEY_CHECKS):
            return line.replace(_NO_KEY_CHECKS, _NO_KEY_CHECKS + _ANY_FOREIGN_KEY)
        if self._omits_collation:
            line = self._with_collations(line)
        return sub_in_code(_COLLATION, self._collation, self._definition(line))

    def _with_collations(self, line: bytes) -> bytes:
        def with_collation(charset: re.Match[bytes]) -> bytes:
            return charset[0] + b" COLLATE utf8mb4_general_ci"

        if self._open_parentheses > 0 or _ROUTINE.match(line):
            code = re.sub(_NAME + b"|" + _STRING + rb"|(?:#|-- ).*", b"", line)
            self._open_parentheses += code.count(b"(") - code.count(b")")
            return sub_in_code(rb"(?i:%s)" % _BARE_UTF8MB4, with_collation, line)
        # The charset of a CAST, which takes no collation, is in lower case.
        has_types = self._in_definition or _DATABASE.match(line)
        return sub_in_code(_BARE_UTF8MB4, with_collation, line) if has_types else line

    def _modes(self, modes: list[bytes]) -> bytes:
        kept = [mode for mode in modes if mode.upper() not in REMOVED_MODES]
        if kept != modes:
            self._notify("sql_mode loses the values that MySQL 8 has removed, such as NO_AUTO_CREATE_USER")
        return b",".join(kept)

    def _definition(self, line: bytes) -> bytes:
        if found := _CREATE_TABLE.match(line):
            self._in_definition, self._table, self._is_generated = True, found[1], {}
        elif self._in_definition and line.startswith(b")"):
            self._in_definition = False
            return sub_in_code(_OTHER_OPTIONS, self._without_option, line)
        elif self._in_definition and (found := _COLUMN.match(line)):
            return self._column(line, found)
        elif self._in_definition and (found := _NUMBERED_CONSTRAINT.match(line)):
            self._notify("constraints that MariaDB has numbered get MySQL's own names")
            return b"  " + line[found.end() :]
        return line

    def _without_option(self, _: re.Match[bytes]) -> bytes:
        self._notify("table options that InnoDB lacks are left out, such as ROW_FORMAT=FIXED")
        return b""

    def _column(self, line: bytes, column: re.Match[bytes]) -> bytes:
        name, kind = column.groups()
        self._is_generated[name] = b" GENERATED ALWAYS AS " in re.sub(_NAME + b"|" + _STRING, b"", line)
        if kind == b"uuid":
            self._notify("columns of MariaDB's type uuid become char(36)")
            line = line[: column.start(2)] + b"char(36)" + line[column.end(2) :]

        def in_parentheses(default: re.Match[bytes]) -> bytes:
            """Add the parentheses that MySQL requires around a function, and around any default of TEXT or
            BLOB.
            """
            is_now = kind.lower() in (b"datetime", b"timestamp") and _NOW.match(default[1])
            if not _LARGE_TYPE.fullmatch(kind) and (is_now or not default[1].endswith(b")")):
                return default[0]
            return b" DEFAULT (%s)" % default[1]

        return sub_in_code(_DEFAULT, in_parentheses, line)

    def _collation(self, found: re.Match[bytes]) -> bytes:
        nearest = _COLLATIONS.get(found[0].replace(b"_nopad", b""), found[0])
        if nearest != found[0]:
            self._notify(f"MariaDB's collation {found[0].decode()} becomes {nearest.decode()}")
        return nearest

    def _rows(self, rows: bytes) -> bytes:
        """Replace the values of generated columns, which MariaDB dumps, with DEFAULT, which MySQL
        requires.
        """

        def with_defaults(row: re.Match[bytes]) -> bytes:
            values = enumerate(_VALUE.findall(row[1]))
            return b"(%s)" % b",".join(
                b"DEFAULT" if at in self._generated_values else it for at, it in values
            )

        return _ROW.sub(with_defaults, rows) if self._generated_values else rows


def sub_in_code(pattern: bytes, replace: Callable[[re.Match[bytes]], bytes], line: bytes) -> bytes:
    """Like `re.sub`, but not within quotes, which may stay open at the end of the line."""
    if not re.search(pattern, line):
        return line
    quoted = rb"""(?P<quoted>%s|%s|"(?:[^"\\]|\\.)*+"|['"`].*)""" % (_NAME, _STRING)
    return re.sub(pattern + b"|" + quoted, lambda found: found["quoted"] or replace(found), line)
