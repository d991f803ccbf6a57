"""Which upgrade a start of MySQL performs, and whether it needs a snapshot."""

import json
from pathlib import Path

import pytest

from cluster.engine import EngineUpgrade
from cluster.engines.mysql_functions import removed_functions
from cluster.volume_names import USER_NAME
from db_instance.engines.engine import EngineError
from db_instance.engines.mysql.binaries import MysqlBinaries, MysqlVersion
from db_instance.engines.mysql.files.data import MysqlData
from db_instance.engines.mysql.upgrade.upgrading import pending_upgrade
from db_instance.roles.upgrade_snapshot import snapshot_name


async def _pending(history, binaries, note="", is_copy=False):
    files = {
        "data/replica-password": "x",
        "data/mysql_upgrade_history": json.dumps({"upgrade_history": [{"version": it} for it in history]}),
        "upgrade": note,
    }

    async def read(path, part=None):
        return files[path].encode()

    data = MysqlData(Path("data"), read)
    return await pending_upgrade(data, MysqlBinaries(Path("/bin"), MysqlVersion(*binaries)), is_copy=is_copy)


@pytest.mark.parametrize(
    ("history", "binaries", "more", "expected"),
    [
        (["8.4.2"], (9, 6, 0), {}, ("8.4.2", "9.6.0", "", True)),
        (["8.4.2", "9.7.0"], (10, 0, 0), {}, ("9.7.0", "10.0.0", "", True)),
        ([], (9, 6, 0), {}, ("8.4.0", "9.6.0", "", True)),
        (["8.4.2"], (9, 6, 0), {"note": "9.6.0 kept"}, ("8.4.2", "9.6.0", "kept", False)),
        (["8.4.2"], (9, 6, 0), {"is_copy": True}, ("8.4.2", "9.6.0", "", False)),
        (["8.4.2"], (8, 4, 10), {}, ("8.4.2", "8.4.10", "", False)),
        (["8.4.10"], (8, 4, 2), {}, None),
        (["8.4.2", "9.6.0"], (9, 6, 0), {}, None),
    ],
)
async def test_only_the_first_attempt_at_a_later_series_needs_a_snapshot(history, binaries, more, expected):
    assert await _pending(history, binaries, **more) == expected


async def test_an_earlier_series_is_refused():
    with pytest.raises(EngineError, match=r"MySQL 9\.6\.0.*--mysql"):
        await _pending(["8.4.2", "9.6.0"], (8, 4, 2))


@pytest.mark.parametrize("volume", ["main@db2", "x" * 63])
def test_every_volume_gets_a_valid_snapshot_name(volume):
    assert USER_NAME.fullmatch(snapshot_name(volume, EngineUpgrade("8.4.2", "9.6.0"), 0))


@pytest.mark.parametrize(
    ("definition", "old", "found"),
    [
        ("unhex(sha1(`url`)), MD5 (1), sha(2)", (8, 4), ["MD5()", "SHA()", "SHA1()"]),
        ("sha2(`md5`, 256), my_md5(1), `shop`.`md5`(1), shop.sha(1)", (8, 4), []),
        ("md5(1)", (9, 6), []),
    ],
)
def test_removed_functions_are_found(definition, old, found):
    assert removed_functions(definition, old, (9, 6)) == found
