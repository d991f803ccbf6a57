"""The script of action.yml: runs `sixfold`, and turns its result into the step's outputs.

The token stays in the environment, and the password in a pipe and the output file, so no process list shows them.
"""

import json
import os
import secrets
import subprocess
import sys
from pathlib import Path
from typing import Any


def _input(name: str, variable: str = "", *, required: bool = True) -> str:
    value = os.environ.get(variable or f"INPUT_{name.upper()}", "").strip()
    if required and not value:
        why = (
            " Runs for forks and for Dependabot do not get the repository's secrets."
            if name == "token"
            else ""
        )
        sys.exit(f"::error::The input `{name}` is empty.{why}")
    if not value.isprintable():
        sys.exit(f"::error::The input `{name}` must be one line of text.")
    return value


def _sixfold(*options: str, name: str = "") -> Any:
    """Run a command, and return its JSON. Its messages quote inputs, so the runner must not interpret them."""
    words = ["sixfold", *options, "--json", *(["--", name] if name else [])]
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    marker = secrets.token_hex(16)
    print(f"::stop-commands::{marker}\n{done.stderr.rstrip()}\n::{marker}::", flush=True)
    if done.returncode:
        sys.exit("::error::The command `sixfold` has failed; its message is above.")
    return json.loads(done.stdout)


def _create(name: str, *, resets: bool) -> None:
    options = [f"--cluster={_input('source')}", f"--login={_input('login')}"]
    options += [
        f"--{each}={value}" for each in ("database", "ttl") if (value := _input(each, required=False))
    ]
    clone = _sixfold("clone", "--reuse", *options, name=name)
    print(f"::add-mask::{clone['password']}", flush=True)
    if resets and clone["reused"]:
        _sixfold("clusters", "reset", name=name)
    clone["reused"] = json.dumps(clone["reused"])
    with Path(os.environ["GITHUB_OUTPUT"]).open("a") as outputs:
        outputs.writelines(
            f"{each}={clone[each]}\n" for each in ("url", "host", "port", "password", "reused")
        )


def _delete(name: str) -> None:
    if all(each["name"] != name for each in _sixfold("clusters", "list")):
        print("The token has no clone of that name. It may have expired.")
    elif _sixfold("clusters", "show", name=name)["login"]:
        _sixfold("clusters", "delete", name=name)
    else:  # a wider token could delete any cluster
        sys.exit("::error::This action has not created the cluster of that name, so it does not delete it.")


def main() -> None:
    # Without these two, the command would act as the runner's user, on a local deployment.
    _input("control", "SIXFOLD_CONTROL")
    _input("token", "SIXFOLD_TOKEN")
    command, name = _input("command"), _input("name")
    if command == "delete":
        _delete(name)
    elif command in ("create", "reset"):
        _create(name, resets=command == "reset")
    else:
        sys.exit("::error::The input `command` must be create, reset or delete.")


if __name__ == "__main__":
    main()
