"""The programs by which an instance changes its engine's files."""

import errno

import pytest
import uvloop

from db_instance.engines.data_directory import output_of
from runtime.system import children


@pytest.mark.parametrize(
    ("command", "text", "expected"),
    [
        (["sh"], "echo ä", "ä\n"),
        (["sh"], "echo partial; exit 3", None),
        (["sh"], "kill -9 $$", None),
        (["cat"], "", ""),
        (["head", "-c1000000", "/dev/zero"], "", "\0" * 1_000_000),
        (["wc", "-c"], "x" * 1_000_000, "1000000\n"),
        (["echo", "early"], "x" * 1_000_000, "early\n"),
    ],
    ids=["script", "failed", "killed", "no input", "much output", "much input", "unread input"],
)
def test_a_program_returns_its_output_unless_it_fails(command, text, expected):
    assert uvloop.run(output_of(*command, text=text)) == expected


async def test_a_kernel_without_pidfds_reports_the_exit_too(monkeypatch):
    def refuse(pid):
        raise OSError(errno.ENOSYS, "pidfd_open")

    monkeypatch.setattr(children, "pidfd_open", refuse)
    assert await output_of("sh", "-c", "echo done; exec sleep 0.1 <&- >&-") == "done\n"
