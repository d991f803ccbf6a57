"""Commands that Sixfold prints for the user to copy."""

import os
import shlex
from pathlib import Path

from sixfold.options import DEFAULT_DIR
from volume.ids import MAIN_VOLUME


def command(*words: str, dir: Path, control: str | None = None, cluster: str | None = None) -> str:
    """Return a shell-quoted `sixfold` command. It names the data directory and the cluster unless the
    environment implies them. The first word may name a group too, as in "clusters delete".
    """
    options = []
    if control is not None:
        options += ["--control", control]
    elif (
        os.environ.get("SIXFOLD_CONTROL")
        or dir.resolve() != Path(os.environ.get("SIXFOLD_DIR") or DEFAULT_DIR).resolve()
    ):
        options += ["--dir", str(dir.resolve())]
    if cluster is not None and cluster != (os.environ.get("SIXFOLD_CLUSTER") or MAIN_VOLUME):
        options += ["--cluster", cluster]
    return shlex.join(["sixfold", *words[0].split(), *options, *words[1:]])
