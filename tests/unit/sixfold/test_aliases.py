"""Every command line of earlier releases keeps its meaning.

old_command_lines.jsonl has each command line in the manual of commit e43732c, and one for each option in the help
of the last release with flat commands. `values` is what that release's parser made of it. Never regenerate it.
"""

import json
import shlex
from pathlib import Path

import pytest

from sixfold.cli.aliases import ALIASES, respelled
from tests.harness.command_lines import all_commands, parsed

_LINES = [
    json.loads(it) for it in Path(__file__).with_name("old_command_lines.jsonl").read_text().splitlines()
]

_NEW_PARAMETERS = {
    "cluster": "name",
    "length": "retention",
    "reader": "instance",
    "where": "url",
    "words": "url",
    "add": "name",
    "remove": "name",
    "right": "role",
    "stand_ins": "temporary_nodes",
}
"""Where the value of an old parameter is now, if its command no longer has a parameter of that name."""


def _lines_of(word: str) -> list[dict]:
    return [each for each in _LINES if each["line"].split()[0] == word]


@pytest.mark.parametrize("word", sorted({each["line"].split()[0] for each in _LINES}))
def test_an_old_command_line_reaches_its_command_with_all_its_values(word: str) -> None:
    for old in _lines_of(word):
        command, values = parsed(respelled(shlex.split(old["line"])))
        assert command == old["now"], old
        for name, value in old["values"].items():
            found = values.pop(name if name in values else _NEW_PARAMETERS[name])
            assert value in (found, [found]) or tuple(value) == found, old
        assert set(values) <= {"yes", "or_snapshot", "or_region", "no_autoscaling"}, old


def test_every_old_command_is_replayed() -> None:
    assert all(_lines_of(each.old.split()[0]) for each in ALIASES)


def test_an_old_spelling_is_never_asked() -> None:
    for old in _LINES:
        command, values = parsed(respelled(shlex.split(old["line"])))
        asks = any(each.name == "yes" for each in all_commands()[command].params)
        has_always_asked = command in ("nodes accept-loss", "machines take-over")
        keeps_history = command == "clusters set" and "retention" not in values
        assert "yes" in values or not asks or has_always_asked or keeps_history, old


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("backup --dir verify --json verify ./b", "backups verify ./b --dir verify --json"),
        ("backup --cluster off", "backups show --cluster off"),
        ("backup off --wait", "backups disable"),
        ("backup --help", "backups --help"),
        ("token --json make --right=operate jane", "tokens create jane --json --role operate"),
        ("token make -- -jane", "tokens create -- -jane"),
        ("extensions --dir d add postgis", "extensions add postgis --dir d"),
        ("extensions --dir d reindex", "extensions --dir d reindex"),
        ("endpoints --only db1 --add=e", "endpoints add e --only db1"),
        ("endpoints add e --only db1", "endpoints add e --only db1"),
        ("regions set --max-lag off", "regions set --max-lag off"),
        ("capacity --cluster=dev --quiet-clients --min", "clusters set dev --quiet-clients --min"),
        ("window --cluster dev 1d", "clusters set --yes --retention 1d dev"),
        ("autoscale OFF", "clusters set --no-autoscaling"),
    ],
)
def test_options_may_stand_anywhere(old: str, new: str) -> None:
    assert respelled(old.split()) == new.split()
