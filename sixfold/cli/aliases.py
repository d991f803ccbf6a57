"""The spellings of earlier releases, and the commands that they stand for. Help and completion do not show them."""

from collections.abc import Mapping
from itertools import islice, pairwise
from typing import Final, NamedTuple


class Alias(NamedTuple):
    """An old command line and its new spelling. The options that neither names are passed on.

    In `old`, a lowercase word must be there, and an uppercase word stands for any argument. `...` stands for all
    further ones. `--a|--b` requires one of these options, and `--a NAME` also takes its value.
    """

    old: str
    new: str
    options: Mapping[str, str | None] = {}
    """The new names of options. With "", the value becomes the argument. With None, the option had no effect."""


_NAME: Final = {"--cluster": ""}
_NO_WAIT: Final = {"--wait": None}
_NO_MEMBERS: Final = {"--only": None, "--except": None}
_CAPACITY: Final = "--min|--max|--min-acu|--max-acu|--gateway|--no-gateway|--pause-after|--quiet-clients"
_SCALING: Final = "--min-readers|--max-readers|--target|--out-cooldown|--in-cooldown"
_SCHEDULES: Final = "--keep-daily|--keep-weekly|--keep-monthly|--snapshot-at|--verify-every"

ALIASES: Final = (
    Alias("create ...", "clusters create"),
    Alias("delete ...", "clusters delete --yes --or-snapshot"),
    Alias("reset ...", "clusters reset --yes"),
    Alias("start-cluster ...", "clusters start"),
    Alias("stop-cluster ...", "clusters stop"),
    Alias("events", "clusters events", _NAME),
    Alias("bill", "clusters bill", _NAME),
    Alias("window LENGTH", "clusters set --yes --retention LENGTH", _NAME),
    Alias("window", "clusters show", _NAME),
    Alias(f"capacity {_CAPACITY}", "clusters set", {"--min": "--min-acu", "--max": "--max-acu", **_NAME}),
    Alias("capacity", "clusters show", _NAME),
    Alias("autoscale off|Off|OFF", "clusters set --no-autoscaling", _NAME),
    Alias(f"autoscale {_SCALING}", "clusters set", _NAME),
    Alias("autoscale", "clusters show", _NAME),
    Alias("add-reader ...", "instances add"),
    Alias("remove-reader ...", "instances remove"),
    Alias("snapshot ...", "snapshots create"),
    Alias("backup off", "backups disable", _NO_WAIT),
    Alias("backup verify ...", "backups verify", _NO_WAIT),
    Alias("backup snapshots ...", "backups snapshots", _NO_WAIT),
    Alias("backup delete-snapshot ...", "backups delete-snapshot --yes", _NO_WAIT),
    Alias("backup URL", "backups enable --yes URL"),
    Alias(f"backup {_SCHEDULES}", "backups set"),
    Alias("backup", "backups show"),
    Alias("endpoints --allow", "endpoints set", _NO_MEMBERS),
    Alias("endpoints --add NAME", "endpoints add NAME", {"--remove": None}),
    Alias("endpoints --remove NAME", "endpoints remove NAME", _NO_MEMBERS),
    Alias("endpoints --only|--except", "endpoints list", _NO_MEMBERS),
    Alias("extensions list", "extensions list"),  # options could precede these two verbs
    Alias("extensions add ...", "extensions add"),
    Alias("reindex ...", "extensions reindex"),
    Alias("regions --max-lag", "regions set"),
    Alias("follow ...", "regions follow"),
    Alias("switchover ...", "regions switchover"),
    Alias("promote ...", "regions promote --yes"),
    Alias("region-token ...", "regions token"),
    Alias("invite ...", "machines invite"),
    Alias("join ...", "machines join"),
    Alias("leave ...", "machines remove --yes --or-region", {"--stand-ins": "--temporary-nodes"}),
    Alias("take-over ...", "machines take-over"),
    Alias("service ...", "machines service"),
    Alias("add-node ...", "nodes add"),
    Alias("drain ...", "nodes drain"),
    Alias("remove-node ...", "nodes remove"),
    Alias("scrub ...", "nodes scrub"),
    Alias("accept-loss ...", "nodes accept-loss"),
    Alias("token make ...", "tokens create", {"--right": "--role"}),
    Alias("token create ...", "tokens create", {"--right": "--role"}),
    Alias("token revoke ...", "tokens revoke"),
    Alias("token list", "tokens list"),
    Alias("token", "tokens list"),
    Alias("audit ...", "security audit"),
    Alias("secure ...", "security require-tls"),
    Alias("certificate NAME FOLDER", "security certificate --out FOLDER NAME"),
    Alias("certificate ...", "security certificate"),
    Alias("rotate-ca ...", "security rotate-ca"),
    Alias("rotate-passwords ...", "security rotate-passwords"),
    Alias("change-key ...", "security rotate-key"),
    Alias("kill ...", "faults kill"),
    Alias("pause ...", "faults freeze"),
    Alias("resume ...", "faults thaw"),
    Alias("start ...", "faults restart"),
)
"""The first match counts. An old spelling never asked for confirmation, so those that destroy data get --yes."""

_HELP: Final = {"-h", "--help"}
_FLAGS: Final = {
    "--all",
    "--allow-older",
    "--gateway",
    "--json",
    "--lost",
    "--no-gateway",
    "--no-restore",
    "--revoke",
    "--show-prices",
    "--stand-ins",
    "--take-over",
    "--wait",
    *_HELP,
}
"""The options without a value, of the commands whose aliases look at arguments or options."""


class UnknownSpelling(Exception):
    """An old command has arguments that it never accepted."""


class _Option(NamedTuple):
    """An option as it was typed. `value` has at most one item."""

    name: str
    value: list[str]


def respelled(words: list[str]) -> list[str]:
    """Return a command line, without the program's name, in today's spelling. Raises UnknownSpelling."""
    aliases = [each for each in ALIASES if each.old.split()[:1] == words[:1]]
    if not aliases:
        return words
    if aliases[0].old == f"{words[0]} ..." and not aliases[0].options:
        return [*aliases[0].new.split(), *words[1:]]
    group, (arguments, options) = aliases[0].new.split()[0], _split(words[1:])
    if len(aliases) > 1 and not arguments and _HELP & {each.name for each in options}:
        return [group, "--help"]
    for alias in aliases:
        if (found := _apply(alias, list(arguments), options)) is not None:
            return found
    if group == words[0]:  # the old command is a group now
        return words
    raise UnknownSpelling(f"`{words[0]}` takes no argument {arguments[-1]!r}: see `sixfold {group} --help`")


def _split(words: list[str]) -> tuple[list[str], list[_Option]]:
    arguments: list[str] = []
    options: list[_Option] = []
    for word in (rest := iter(words)):
        name, equals, value = word.partition("=")
        if word == "--":
            arguments += rest
        elif word == "-" or not word.startswith("-"):
            arguments.append(word)
        elif name in _FLAGS:
            options.append(_Option(word, []))
        else:
            options.append(_Option(name, [value] if equals else list(islice(rest, 1))))
    return arguments, options


def _apply(alias: Alias, arguments: list[str], options: list[_Option]) -> list[str] | None:
    """Return the new command line, or None if the alias does not match. It consumes `arguments`."""
    values: dict[str, str] = {}
    for before, word in pairwise(alias.old.split()):
        if word.startswith("--"):
            if not any(each.name in word.split("|") for each in options):
                return None
        elif before.startswith("--"):
            if not (given := [each.value[0] for each in options if each.name == before and each.value]):
                return None
            values[word], options = given[-1], [each for each in options if each.name != before]
        elif word != "...":
            if not arguments or not (word.isupper() or arguments[0] in word.split("|")):
                return None
            values[word] = arguments.pop(0)
    if arguments and not alias.old.endswith("..."):
        return None
    new, passed = [values[word] if word.isupper() else word for word in alias.new.split()], []
    for name, value in options:
        if renamed := alias.options.get(name, name):
            passed += [renamed, *value]
        elif renamed == "":
            arguments, passed = value, passed if value else [*passed, name]
    if any(each.startswith("-") for each in arguments):
        return [*new, *passed, "--", *arguments]
    return [*new, *arguments, *passed]
