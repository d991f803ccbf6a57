"""Runs the steps of deploy/action/action.yml as GitHub's runner does."""

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import yaml

ACTION = Path(__file__).parents[2] / "deploy/action"


class Outcome(NamedTuple):
    """The result of one use of the action."""

    succeeded: bool
    log: str
    outputs: dict[str, str]


def run_action(workspace: Path, **given: str) -> Outcome:
    action, file = yaml.safe_load((ACTION / "action.yml").read_text()), workspace / "outputs"
    assert given.keys() <= action["inputs"].keys()
    values = {
        f"inputs.{name}": given.get(name, it.get("default", "")) for name, it in action["inputs"].items()
    }

    def evaluate(expression: str) -> str:
        return values.get(re.fullmatch(r"\$\{\{ (\S+) }}", expression)[1], "")

    log = ""
    for step in action["runs"]["steps"]:
        assert step["shell"] == "bash" and "${{" not in step["run"], "a shell would interpret an input"
        file.write_text("")
        variables = {name: evaluate(each) for name, each in step.get("env", {}).items()}
        variables |= {"GITHUB_ACTION_PATH": ACTION, "GITHUB_OUTPUT": file, "RUNNER_TEMP": workspace}
        variables["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        words = ["bash", "--noprofile", "--norc", "-eo", "pipefail", "-c", step["run"]]
        done = subprocess.run(
            words, cwd=workspace, env=os.environ | variables, capture_output=True, text=True
        )
        log += done.stdout + done.stderr
        if done.returncode:
            return Outcome(False, log, {})
        values |= dict(
            f"steps.{step['id']}.outputs.{line}".split("=", 1) for line in file.read_text().splitlines()
        )
    return Outcome(True, log, {name: evaluate(each["value"]) for name, each in action["outputs"].items()})
