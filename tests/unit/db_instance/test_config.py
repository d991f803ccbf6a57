"""The command line of an instance."""

from dataclasses import replace
from pathlib import Path

import pytest

from db_instance.__main__ import _bypass_rule
from db_instance.config import parse_arguments
from volume.limits import GIB, MIB


@pytest.mark.parametrize(
    ("machine_bytes", "options", "cache_mib"),
    [(GIB, [], 32), (GIB, ["--cache-mib=64"], 64), (2 * GIB, [], 64)],
)
def test_the_page_cache_follows_the_machine_unless_it_is_given(
    machine_bytes: int, options: list[str], cache_mib: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SIXFOLD_MEMORY_BYTES", str(machine_bytes))
    addresses = [f"--{name}=127.0.0.1:1" for name in ("control", "listen", "metrics", "sql")]
    config = parse_arguments(["--id=db1", "--az=az1", f"--dir={tmp_path}", *addresses, *options])
    assert config.cache_bytes == cache_mib * MIB


@pytest.mark.parametrize("option", ["--read-zones=auto", "--read-zones=own", "--local-cache-mib=64"])
def test_on_several_machines_each_cache_on_the_data_disk_watches_it(option: str, tmp_path: Path) -> None:
    addresses = [f"--{name}=127.0.0.1:1" for name in ("control", "listen", "metrics", "sql")]
    config = parse_arguments(["--id=db1", "--az=az1", f"--dir={tmp_path}", *addresses, option])
    assert _bypass_rule(replace(config, tls=tmp_path)) is not None
    assert config.may_bypass_local_cache == (option == "--read-zones=auto")
