"""A position in MySQL's binary logs as one number, which grows with the log. Pure."""

from typing import Final

_OFFSET_BITS: Final = 32


def position_of(file: str, offset: int = 0) -> int:
    return (int(file.rpartition(".")[2]) << _OFFSET_BITS) + offset


def file_and_offset(position: int) -> tuple[str, int]:
    number, offset = divmod(position, 1 << _OFFSET_BITS)
    return f"binlog.{number:06d}", offset
