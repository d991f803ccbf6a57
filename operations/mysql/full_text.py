"""Compares the full-text indexes of two MySQL tables that have the same rows.

InnoDB stores the stopword settings of the session that built a table's indexes. No definition shows them, and reading
them takes SET GLOBAL. So both sides search for the words in which they could differ.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from typing import Any, Final

import pymysql
from pymysql.constants import ER

from cluster.engines.mysql_names import quote_name
from cluster.engines.table_name import TableName
from operations.mysql.quoting import quote_text

Query = Callable[[str], list[Any]]

OTHER_STOPWORDS: Final = (
    "a search finds other rows, as when the index was built with other stopwords. In the cluster, set"
    " innodb_ft_enable_stopword or innodb_ft_user_stopword_table in a session, and run ALTER TABLE ... FORCE there"
)

_DEFAULT_STOPWORDS: Final = (
    "a about an are as at be by com de en for from how i in is it la of on or that the this to was what when where"
    " who will with und www"
)
"""Reading them from information_schema takes the PROCESS privilege."""
_TOO_MANY_RESULTS: Final = 188
_SAMPLE_ROWS: Final = 200
_SAMPLE_CHARACTERS: Final = 2000
_SAMPLE_WORDS: Final = 50
_LISTED_WORDS_MAX: Final = 1000
_WORD: Final = re.compile(r"\w{1,84}")

_STOPWORD_TABLES: Final = """
SELECT table_schema, table_name FROM information_schema.columns JOIN information_schema.tables USING (table_schema, table_name)
WHERE column_name = 'value' AND ordinal_position = 1 AND data_type = 'varchar' AND engine = 'InnoDB'
    AND table_schema = {} ORDER BY 1, 2
"""
"""Lists a database's tables that InnoDB would accept as a list of stopwords."""


def searches_differ(old: Query, old_table: TableName, new: Query, new_table: TableName) -> bool:
    """Return whether an index that both tables have finds a word in only one of them."""
    indexes = _indexes(old, old_table)
    for columns in sorted(indexes and indexes & _indexes(new, new_table)):
        words = {*_DEFAULT_STOPWORDS.split(), *_frequent_words(old, old_table, columns)}
        words |= {*_listed_words(old, old_table.schema), *_listed_words(new, new_table.schema)}
        if any(_finds(old, old_table, columns, it) != _finds(new, new_table, columns, it) for it in words):
            return True
    return False


def _indexes(query: Query, table: TableName) -> set[str]:
    """Return the quoted columns of each full-text index."""
    columns = defaultdict[str, list[str]](list)
    for index, column in query(
        "SELECT index_name, column_name FROM information_schema.statistics WHERE index_type = 'FULLTEXT'"
        f" AND table_schema = {quote_text(table.schema)} AND table_name = {quote_text(table.name)} ORDER BY seq_in_index"
    ):
        columns[index].append(quote_name(column))
    return {", ".join(each) for each in columns.values()}


def _frequent_words(query: Query, table: TableName, columns: str) -> list[str]:
    words = Counter(_words(query, table, f"concat_ws(' ', {columns})", _SAMPLE_ROWS))
    return [word for word, _ in words.most_common(_SAMPLE_WORDS)]


def _listed_words(query: Query, schema: str) -> list[str]:
    tables = map(TableName._make, query(_STOPWORD_TABLES.format(quote_text(schema))))
    words = [word for each in tables for word in _words(query, each, "value", _LISTED_WORDS_MAX)]
    return words[:_LISTED_WORDS_MAX]


def _words(query: Query, table: TableName, text: str, rows: int) -> Iterator[str]:
    selected = f"CAST(CONVERT(left({text}, {_SAMPLE_CHARACTERS}) USING utf8mb4) AS BINARY)"
    for (value,) in query(f"SELECT {selected} FROM {quote_name(*table)} LIMIT {rows}"):
        yield from _WORD.findall((value or b"").decode(errors="replace"))


def _finds(query: Query, table: TableName, columns: str, word: str) -> bool:
    search = f"MATCH ({columns}) AGAINST ({quote_text(word)} IN BOOLEAN MODE)"
    try:
        return bool(query(f"SELECT 1 FROM {quote_name(*table)} WHERE {search} LIMIT 1"))
    except pymysql.Error as error:
        if error.args[0] == _TOO_MANY_RESULTS:
            return True
        if error.args[0] != ER.FT_MATCHING_KEY_NOT_FOUND:  # the index is invisible
            raise
        return False
