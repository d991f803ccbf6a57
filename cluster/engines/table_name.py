"""The name of a table in either engine. Pure."""

from typing import NamedTuple


class TableName(NamedTuple):
    """A table's qualified name. In MySQL, the schema is the database."""

    schema: str
    name: str

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"
