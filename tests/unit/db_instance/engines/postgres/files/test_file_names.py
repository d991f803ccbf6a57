"""Which of PostgreSQL's files may be refused when disk space is low."""

from functools import reduce

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files.file_names import Purpose


@pytest.mark.parametrize(
    ("path", "purpose"),
    [
        (b"data/pg_wal/000000010000000000000004", Purpose.LOG),
        (b"data/base/5/16384", Purpose.TABLE),
        (b"data/pg_tblspc/16390/PG_17_202406281/5/16391", Purpose.TABLE),
        (b"data/base/5/pg_filenode.map", Purpose.OTHER),
        (b"data/base/5/PG_VERSION", Purpose.OTHER),
        (b"data/global/1262", Purpose.OTHER),
    ],
)
def test_the_path_determines_the_purpose(path, purpose) -> None:
    assert reduce(FILE_NAMES.purpose, path.split(b"/"), Purpose.OTHER) is purpose


def test_only_files_that_every_start_deletes_are_temporary() -> None:
    assert all(map(FILE_NAMES.is_temporary, [b"t3_16384", b"xid-741-lsn-0-1C00000.spill", b"pgsql_tmp97.0"]))
    assert not any(map(FILE_NAMES.is_temporary, [b"16384", b"state", b"state.tmp", b"0-1C00000.snap"]))
