"""The engine's processes below a db instance, for tests that kill them."""

from pathlib import Path


def postmaster(instance: int) -> list[int]:
    """The process id of PostgreSQL's first process; empty if PostgreSQL does not run now."""
    return [pid for pid in _below(instance) if _program(pid).endswith("/bin/postgres")]


def backends(instance: int) -> list[int]:
    """All other processes of PostgreSQL: those that serve clients, the checkpointer, and so on."""
    return [pid for pid in _below(instance) if _program(pid).startswith("postgres: ")]


def mysqld(instance: int) -> list[int]:
    """The process id of MySQL's server; empty if it does not run now."""
    return [pid for pid in _below(instance) if Path(_program(pid)).name == "mysqld"]


def engine_programs(instance: int) -> list[int]:
    """The servers of either engine, and `pg_upgrade`."""
    return [
        pid for pid in _below(instance) if Path(_program(pid)).name in ("postgres", "pg_upgrade", "mysqld")
    ]


def _program(pid: int) -> str:
    """What the process calls itself; empty if it has ended."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().partition(b"\0")[0].decode()
    except (FileNotFoundError, ProcessLookupError):
        return ""


def _below(ancestor: int) -> set[int]:
    """All processes that descend from this one."""
    children: dict[int, list[int]] = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and (parent := _parent(entry)):
            children.setdefault(parent, []).append(int(entry.name))
    found: set[int] = set()
    waiting = [ancestor]
    while waiting:
        new = set(children.get(waiting.pop(), [])) - found
        found |= new
        waiting += new
    return found


def _parent(process: Path) -> int:
    """0 if the process has ended."""
    try:
        return int((process / "stat").read_text().rpartition(")")[2].split()[1])
    except (FileNotFoundError, ProcessLookupError):
        return 0
