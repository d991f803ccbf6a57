"""The guard of `run --source` and the fixtures: what it refuses at once, and which clones it takes for a suite's."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from cluster.errors import CommandFailed
from proto.clusters_pb2 import Cluster
from sixfold.cli.guard import ALLOWED, guard
from sixfold.cli.suite_clones import SuiteClones
from sixfold.cli.tree import root_command

_NAME_NOTHING_ELSE = {"database", "tables", "transactions", "new_name", "names", "quiet_clients", "engine"}


@pytest.mark.parametrize("command", ALLOWED)
def test_every_name_of_an_allowed_command_is_checked(command: str) -> None:
    found = root_command()
    for word in command.split():
        found = found.commands.get(word)
    metavars = ("NAME", "NAME...", "ID", "TARGET", "CLONE", "OLD", "NEW")
    names = {each.name for each in found.params if each.metavar in metavars} - _NAME_NOTHING_ELSE
    names |= {"to"} & set(ALLOWED[command])
    assert names - ({"new"} if command == "clone" else set()) == set(ALLOWED[command])


@pytest.mark.parametrize(
    "words",
    [
        "down",
        "snapshots create monday",
        "nodes set --copies 1",
        "clusters create shop",
        "clusters set --deletion-protection",
        "clone dev --prepare mask.sql --no-wait",
        "clusters prune --yes",
        "run --branch -- true",
        "run --cluster main -- true",
    ],
)
def test_other_commands_are_refused(words: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("SIXFOLD_GUARD", f"test-1:{tmp_path}/list")
    with pytest.raises(CommandFailed, match="could affect other users"):
        root_command().main([*words.split(), "--dir", str(tmp_path)], standalone_mode=False)


def test_a_suite_without_a_list_cannot_clone() -> None:
    with pytest.raises(CommandFailed, match="could affect other users"):
        guard("test-1:", "clone", {"cluster": "test-1", "new": "dev"}, ExitStack())


def _clusters(**numbers_and_sources: tuple[int, str]) -> dict[str, Cluster]:
    return {name: Cluster(name=name, number=n, source=of) for name, (n, of) in numbers_and_sources.items()}


def test_a_name_alone_does_not_make_a_clone_the_suites(tmp_path: Path) -> None:
    (file := tmp_path / "list").touch()
    before = _clusters(main=(1, ""), first=(2, "main"))
    with SuiteClones(file) as clones:
        clones.announce("mine", before["first"])
        clones.announce("lost", before["first"])
        assert clones.among(before | _clusters(mine=(3, "first"), lost=(4, "main"), x=(5, "first"))) == [
            "mine"
        ]
    with SuiteClones(file) as clones:
        assert clones.among(_clusters(main=(1, ""), mine=(3, ""))) == ["mine"]
        assert clones.among(before | _clusters(mine=(6, "main"))) == []
    file.unlink()
    with pytest.raises(CommandFailed, match="is over"):
        SuiteClones(file)
