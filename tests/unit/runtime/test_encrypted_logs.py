"""With a key, a process stores no text that may quote a row, and the key gives all of it back."""

import json
import subprocess
import sys

from runtime.encryption.ciphers import Key
from runtime.encryption.log_text import LogCipher

_KEY = Key(bytes(32))
_PROCESS = r"""
import logging, pathlib, sys
from runtime import logs
from runtime.encryption.ciphers import Key
logs.configure(pathlib.Path(sys.argv[1]))
logs.encrypt_with(Key(bytes(32)))
logs.get_logger("test").warning("engine.ended", reason='the "card" \xe4\n', status=1)
logs.get_logger("test").info("audit", reason="no role")
logging.getLogger("asyncio").error("a card in a task")
raise ValueError("a card in a traceback")
"""


def test_events_stay_json_and_tracebacks_are_encrypted(tmp_path):
    file = tmp_path / "log/test.log"
    printed = subprocess.run([sys.executable, "-c", _PROCESS, file], capture_output=True).stderr
    assert b" card " not in printed + file.read_bytes()
    stored, audit, _ = file.read_text().splitlines()
    assert json.loads(stored)["reason"].startswith("[encrypted:") and json.loads(audit)["reason"] == "no role"
    event, _, of_library = LogCipher(_KEY).decrypt(file.read_bytes()).splitlines()
    assert json.loads(event)["reason"] == 'the "card" \xe4\n' and of_library == b"a card in a task"
    assert b"ValueError: a card in a traceback\n" in LogCipher(_KEY).decrypt(printed)


def test_lines_survive_any_split_and_a_torn_write():
    cipher, text = LogCipher(_KEY), b"first\r\n\n" + bytes(range(256)) * 9 + b"x" * 40_000 + b"\nlast"
    stored = b"".join(cipher.encrypt(text[at : at + 25_000]) for at in range(0, len(text), 25_000))
    assert stored.count(b"\n") == text.count(b"\n") and b"first" not in stored
    assert cipher.decrypt(b"plain\n" + stored[:20] + stored) == b"plain\n" + stored[:20] + text
    assert LogCipher(Key.random()).decrypt(stored) == stored
