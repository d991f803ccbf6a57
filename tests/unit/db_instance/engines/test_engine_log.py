"""The engines' logs reach their files through the instance."""

import asyncio
import os

from db_instance.engines.engine_log import EngineLog
from db_instance.engines.mysql.query_logs import QueryLogs
from db_instance.engines.owner import engine_user
from db_instance.engines.paths import LOCAL
from db_instance.management.log_files import list_logs
from runtime.files import log_file
from tests.harness.waiting import wait_until, wait_until_async


async def test_a_program_finishes_and_its_last_lines_are_known_while_the_file_stalls(tmp_path):
    os.mkfifo(path := tmp_path / "log")
    with os.fdopen(os.open(path, os.O_RDWR), "rb") as disk:
        log = EngineLog(path)
        for count in 500_000, 1:
            program = await asyncio.create_subprocess_exec("seq", str(count), stdout=(pipe := log.new_pipe()))
            os.close(pipe)
            await program.wait()
            assert log.last_lines() == [str(each) for each in range(1, count + 1)[-40:]]
        expected = b"".join(b"%d\n" % each for each in (*range(1, 500_001), 1))
        assert disk.read(len(expected)) == expected


async def test_a_query_log_leaves_memory_and_is_complete_at_the_end(tmp_path):
    logs, slow = QueryLogs(), tmp_path / "slow.log"
    in_memory = logs.open(tmp_path, engine_user())[f"{LOCAL}/slow.log"]
    with os.fdopen(os.open(in_memory, os.O_WRONLY | os.O_APPEND), "wb", buffering=0) as server:
        server.write(first := b"query\n" * 100_000)
        moving = asyncio.create_task(logs.run())
        await wait_until_async(lambda: slow.read_bytes() == first)
        assert in_memory.stat().st_blocks * 512 < len(first) / 4
        moving.cancel()
        server.write(b"last\n")
    logs.close()
    wait_until(lambda: slow.read_bytes() == first + b"last\n")
    assert not in_memory.exists()


def test_a_query_log_is_rotated_and_both_files_are_listed(tmp_path, monkeypatch):
    monkeypatch.setattr(log_file, "FILE_BYTES_MAX", 10)
    folder = tmp_path / "mysql"
    for text, name in (
        (b"a long query\n", "slow.log.1"),
        (b"another long one\n", "slow.log.1"),
        (b"short\n", "slow.log"),
    ):
        logs = QueryLogs()
        logs.open(folder, engine_user())[f"{LOCAL}/slow.log"].write_bytes(text)
        logs.close()
        log_file.flush_logs()
        assert (folder / name).read_bytes() == text
    assert [each.name for each in list_logs(tmp_path)] == ["slow.log.1", "slow.log"]


def test_the_instance_follows_no_link_of_the_engines_user(tmp_path):
    (tmp_path / "slow.log").symlink_to(tmp_path / "other")
    logs = QueryLogs()
    assert list(logs.open(tmp_path, engine_user())) == [f"{LOCAL}/general.log"]
    logs.close()
    assert not (tmp_path / "other").exists()
