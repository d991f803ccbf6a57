"""Options of `clone` and `tokens create` that exclude each other are refused before any request."""

import pytest
import typer

from sixfold.commands.clone import clone
from sixfold.commands.tokens import create
from sixfold.options import Deployment


@pytest.mark.parametrize(
    ("command", "options"),
    [
        (clone, {"reuse": True, "at": "10:00"}),
        (clone, {"reuse": True, "upgrade": "18"}),
        (create, {"role": "admin", "clones_of": "main"}),
        (create, {"role": "operator", "max_clones": 1}),
        (create, {"max_ttl": "1 day"}),
    ],
)
def test_an_option_that_would_have_no_effect_is_refused(command, options, tmp_path):
    with pytest.raises(typer.BadParameter):
        command(Deployment(tmp_path), "pr", **options)
