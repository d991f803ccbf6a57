"""A memory limit for a test machine: a cgroup below the caller's own, so that the caller's limits still apply."""

import subprocess
from contextlib import ExitStack, suppress

from runtime.system.cgroups import find_cgroup
from tests.harness.chaos.network import CommandFailed


class MemoryLimit:
    """Limits processes together with their page cache. The cgroup is removed once the `undoing` stack is closed, or
    the caller is killed, and it has no process."""

    def __init__(self, name: str, limit_bytes: int, undoing: ExitStack) -> None:
        if (own := find_cgroup("memory")) is None:
            raise CommandFailed("a memory limit needs the memory controller of cgroups")
        self.folder, self._is_v1 = own.folder / name, own.version == 1
        self.folder.mkdir()
        remove = (
            'read _; for _ in $(seq 300); do find "$0" -depth -type d -delete && exit; sleep 0.1; done 2>&-'
        )
        words = ["sh", "-c", remove, str(self.folder)]
        undoing.enter_context(subprocess.Popen(words, stdin=subprocess.PIPE, process_group=0))
        limit = self.folder / ("memory.limit_in_bytes" if self._is_v1 else "memory.max")
        if not limit.exists():
            raise CommandFailed(
                f"{own.folder} does not delegate the memory controller. With cgroup v2, run this in the root cgroup"
            )
        limit.write_text(str(limit_bytes))

    def prefix(self) -> list[str]:
        """The words before a command line that make it run under this limit."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.folder / "cgroup.procs")]

    def drop_page_cache(self) -> None:
        with suppress(BlockingIOError):  # cgroup v2 has found less than this
            (self.folder / ("memory.force_empty" if self._is_v1 else "memory.reclaim")).write_text("1T")
