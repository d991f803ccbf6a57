"""The admission library's own decisions fail closed. These tests load it into Python instead of an engine."""

import os
import platform
import random
import socket
import subprocess
import sys

import pytest

from cluster.routing.networks import OTHER_USER_HOST
from native import admission_library
from tests.harness.tools import lacks

pytestmark = pytest.mark.skipif(not admission_library(), reason="needs the C library")

_PRINT_PEER = """
import socket
listener, client = socket.create_server(("127.0.0.1", 0)), socket.socket()
client.connect(listener.getsockname())
print(client.getpeername()[0])
"""

_ACCEPT_TWICE = """
import socket, sys
listener = socket.socket(fileno=int(sys.argv[1]))
socket.socket(socket.AF_UNIX).connect(listener.getsockname())
for _ in range(2):
    try:
        print(listener.accept()[0].getpeername() or "admitted")
    except ConnectionAbortedError:
        print("refused")
"""


def _output(*words, preload="", **options):
    environment = {**os.environ, "LD_PRELOAD": f"{preload} {admission_library()}"}
    return subprocess.check_output(words, env=environment, text=True, **options).split()


@pytest.mark.skipif(lacks("cc"), reason="needs a C compiler")
def test_a_client_whose_mark_cannot_be_read_is_another_user(tmp_path):
    failing, source = tmp_path / "failing.so", b"int getsockopt(void) { return -1; }"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", failing], input=source, check=True)
    assert _output(sys.executable, "-Sc", _PRINT_PEER) == ["127.0.0.1"]
    assert _output(sys.executable, "-Sc", _PRINT_PEER, preload=failing) == [OTHER_USER_HOST]


@pytest.mark.skipif(os.geteuid() != 0 or lacks("unshare"), reason="needs root and unshare")
def test_another_unix_socket_admits_only_the_engines_own_processes():
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as outsider:
        listener.bind("")
        listener.listen()
        outsider.connect(listener.getsockname())
        server = (sys.executable, "-Sc", _ACCEPT_TWICE, str(listener.fileno()))
        answers = _output("unshare", "--pid", "--fork", *server, pass_fds=[listener.fileno()])
    assert answers == ["refused", "admitted"]


def test_only_an_engine_that_discards_its_files_skips_fdatasync():
    sync = (sys.executable, "-Sc", "import ctypes; print(ctypes.CDLL(None).fdatasync(-1))")
    assert _output(*sync) == ["-1"]
    assert _output("env", "DISCARDS_FILES=1", *sync) == ["0"]


_PRINT_PAUSES = b"""
#include <stdio.h>
int clock_nanosleep(int clock, int flags, const long *pause) { return printf("%ld.%09ld ", pause[0], pause[1]) < 0; }
"""

_SLEEP = """
import ctypes
libc = ctypes.CDLL(None)
for thread, seconds in (b"boot", 0), (b"boot", 1), (b"connection", 0):
    libc.prctl(15, thread)
    libc.nanosleep((ctypes.c_long * 2)(seconds, 500_000_000), None)
"""


@pytest.mark.skipif(lacks("cc"), reason="needs a C compiler")
def test_only_the_polls_of_innodbs_recovery_are_shorter(tmp_path):
    printing = tmp_path / "printing.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", printing], input=_PRINT_PAUSES, check=True)
    assert list(map(float, _output(sys.executable, "-Sc", _SLEEP, preload=printing))) == [0.025, 1.5, 0.5]


_PRINT_HINTS = b"""
#include <stdio.h>
_Bool VacuumCostActive;
int posix_fadvise64(int file, long at, long size, int advice) {
    return printf("%d:%ld:%ld ", advice, at / 8192, (at + size) / 8192) < 0;
}
"""

_READ_BLOCKS = """
import ctypes, os, sys
libc, long = ctypes.CDLL(None), ctypes.c_long
suffix, buffer = "64" * sys.argv[1].endswith(".ibd"), ctypes.create_string_buffer(1 << 20)
file = libc["open" + suffix](sys.argv[1].encode(), os.O_CREAT | os.O_RDWR, 0o600)
os.write(file, content := os.urandom(8 << 20))
ctypes.c_bool.in_dll(libc, "VacuumCostActive").value = sys.argv[3] == "True"
for first, count in eval(sys.argv[2]):
    at, size = 8192 * first, 8192 * count
    if count == 0:
        assert libc.posix_fadvise(file, long(at), long(8192), os.POSIX_FADV_WILLNEED) == 0
    elif count == 4:
        part = (long * 2)(ctypes.addressof(buffer), size)
        assert libc.preadv(file, part, 1, long(at)) == size
    else:
        assert libc["pread" + suffix](file, buffer, long(size), long(at)) == size
    assert buffer[:size] == content[at : at + size]
"""

_RANDOM, _NORMAL = f"{os.POSIX_FADV_RANDOM}:0:0", f"{os.POSIX_FADV_NORMAL}:0:0"


def _ahead(first, end):
    return f"{os.POSIX_FADV_WILLNEED}:{first}:{end}"


@pytest.fixture
def hints(tmp_path):
    """Returns the hints that these reads of a file cause. A read is its first block of 8 KiB, and their number.
    With none, the engine announces that block."""
    if lacks("cc") or platform.libc_ver()[0] != "glibc":
        pytest.skip("needs cc and glibc")
    printing = tmp_path / "printing.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", printing], input=_PRINT_HINTS, check=True)

    def run(name, reads, is_autovacuum=False):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        found = _output(
            sys.executable,
            "-Sc",
            _READ_BLOCKS,
            name,
            repr(reads),
            str(is_autovacuum),
            preload=printing,
            cwd=tmp_path,
        )
        assert (tmp_path / name).stat().st_mode & 0o777 == 0o600
        return found

    return run


def test_a_table_of_mysql_is_read_ahead_only_in_a_scan(hints):
    assert hints("t.ibd", [(block, 2) for block in (10, 12, 14, 50, 52, 54, 20, 22)]) == [_RANDOM]
    assert hints("t.ibd", [(block, 2) for block in range(10, 24, 2)]) == [
        _RANDOM,
        _ahead(20, 44),
        _ahead(36, 44),
    ]


@pytest.mark.parametrize("name", ["base/5/16384", "base/5/16384.1", "pg_tblspc/16400/PG_17/5/16401"])
def test_a_table_of_postgres_is_read_ahead_only_in_a_scan(hints, name):
    assert hints(name, [(block, 1) for block in (10, 11, 12, 50, 51, 52, 20, 21)]) == [_RANDOM]
    assert hints(name, [(block, 1) for block in range(10, 19)]) == [_RANDOM, _ahead(15, 27), _ahead(27, 36)]


@pytest.mark.parametrize("blocks", [4, 16])
def test_the_kernel_reads_ahead_of_the_large_reads_of_postgres(hints, blocks):
    reads = [(0, 1), (1, blocks), (1 + blocks, blocks), (90, 1)]
    assert hints("base/5/16384", reads) == [_RANDOM, _NORMAL, _RANDOM]


@pytest.mark.parametrize(
    "name", ["mysql.ibd", "base/5/1259", "base/pgsql_tmp/pgsql_tmp99999.0", "pg_wal/000100000"]
)
def test_other_files_get_no_hints(hints, name):
    assert hints(name, [(block, 1) for block in range(10, 20)]) == []


def _hinted_blocks(found):
    ranges = (map(int, each.split(":")[1:]) for each in found)
    return {block for first, end in ranges for block in range(first, end)}


_SAMPLE = sorted(random.Random(1).sample(range(1020), 170))


def test_the_sample_of_an_analyze_does_not_fetch_the_whole_table(hints):
    found = hints("base/5/16400", [(block, 1) for block in _SAMPLE])
    assert len(_hinted_blocks(found) - set(_SAMPLE)) < len(_SAMPLE)


def test_a_scan_that_finds_half_of_its_blocks_in_the_buffers_is_read_ahead(hints):
    blocks = sorted(random.Random(1).sample(range(1000), 500))
    assert len(set(blocks) - _hinted_blocks(hints("base/5/16400", [(block, 1) for block in blocks]))) < 25


@pytest.mark.parametrize("is_autovacuum", [False, True])
def test_only_autovacuum_reads_its_sample_block_by_block(hints, is_autovacuum):
    found = hints(
        "base/5/16400", [(block, count) for block in range(0, 40, 2) for count in (0, 1)], is_autovacuum
    )
    assert (found == [_RANDOM]) == is_autovacuum and (_ahead(0, 1) in found) != is_autovacuum
