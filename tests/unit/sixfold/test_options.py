"""Which cluster a command means."""

import shlex

import pytest
import typer
from typer.testing import CliRunner

from sixfold.cli.tree import root_command
from sixfold.options import DEFAULT_DIR, Control, Dir


@pytest.mark.parametrize(
    ("words", "meant"), [("", "far:1"), ("--dir here", "None"), ("--dir here --control other:2", "other:2")]
)
def test_typed_options_count_more_than_the_environment(words, meant) -> None:
    app = typer.Typer()

    @app.command()
    def show(control: Control = None, dir: Dir = DEFAULT_DIR) -> None:
        print(control)

    assert CliRunner().invoke(app, words, env={"SIXFOLD_CONTROL": "far:1"}).output.strip() == meant


@pytest.mark.parametrize(
    ("line", "variable"),
    [
        ("sql --cluster '' 'DELETE FROM t'", None),
        ("sql 'DELETE FROM t'", ""),
        ("sql --control '' 'DELETE FROM t'", None),
        ("clusters set --retention 0s", ""),
        ("clusters stop ''", None),
        ("restore '' copy", None),
        ("diff '' main", None),
        ("undo --database '' --at 1:00 --to 2:00", None),
        ("machines remove ''", None),
        ("regions remove ''", None),
    ],
)
def test_an_empty_name_selects_no_default(line, variable, monkeypatch, tmp_path) -> None:
    monkeypatch.chdir(tmp_path)
    if variable is not None:
        monkeypatch.setenv("SIXFOLD_CLUSTER", variable)
    with pytest.raises(typer.BadParameter, match="it is empty"):
        root_command().main(shlex.split(line), standalone_mode=False)
