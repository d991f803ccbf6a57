"""Envelope encryption: the user's master key wraps the deployment's data key, which is never stored in plaintext.

All data is encrypted with keys that derive from the data key. Rotating the master key therefore replaces one small file
atomically: encryption.json in the data directory. That file also says where this machine finds the master key. Every
error is an InvalidRequest that says what to do, and none contains a key.
"""

import argparse
import json
import os
import secrets
import select
import signal
import subprocess
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from runtime.encryption.ciphers import KEY_BYTES, AeadCipher, Key
from runtime.files.user_files import decode_text
from runtime.objects.opening import write_privately
from volume.errors import InvalidRequest, UnknownFormat, VolumeError
from volume.typed_json import MALFORMED, as_json, typed

ENCRYPTION_FILE: Final = "encryption.json"
KEY_FORMAT: Final = 1
_COMMAND_S: Final = 30.0
_KEY_BYTES_MAX: Final = 4096
_SAVED_AS: Final = [
    (bom, encoding) for encoding in ("utf-8", "utf-16-le", "utf-16-be") for bom in ("", "\ufeff")
]


@dataclass(frozen=True, slots=True)
class KeySource:
    """Where a master key comes from: a file, or a shell command that prints it."""

    file: str = ""
    command: str = ""
    runs_in: str = "/"

    def __str__(self) -> str:
        """Describe the source without its command, which may contain a secret."""
        return self.file or "the key command"

    def read(self) -> Key:
        return self.candidates()[0]

    def candidates(self) -> list[Key]:
        """Return the key of the bytes as they are, then the keys of the same text in other encodings and line endings.

        A BOM or an encoding is part of a key, and must remain so for existing data. With the other candidates, a copy
        of the key still decrypts that data after an editor has saved it differently.
        """
        found = self._of_file() if self.file else self._of_command()
        forms = dict.fromkeys(
            each.strip() if each.isascii() else each for each in (found, *_other_forms(found))
        )
        keys = [Key(each).derive(b"master key") for each in forms if KEY_BYTES <= len(each) <= _KEY_BYTES_MAX]
        if not keys:
            raise InvalidRequest(
                f"{self} gives no master key: a key has {KEY_BYTES} to {_KEY_BYTES_MAX} random bytes,"
                " as `openssl rand -hex 32` prints them"
            )
        return keys

    def closest_to(self, master_id: str) -> Key:
        """Return the candidate with this ID, or else the first one."""
        keys = self.candidates()
        return next((each for each in keys if each.id == master_id), keys[0])

    def _of_file(self) -> bytes:
        try:
            with open(self.file, "rb") as file:
                return file.read(2 * _KEY_BYTES_MAX)
        except OSError as error:
            raise InvalidRequest(
                f"read the master key in {self.file}: {error.strerror}. Put the file back, or specify its new path with --master-key-file"
            ) from None

    def _of_command(self) -> bytes:
        with subprocess.Popen(
            ["/bin/sh"],  # it reads the command from stdin, which no process list shows
            cwd=self.runs_in if os.path.isdir(self.runs_in) else "/",
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        ) as shell:
            try:
                return _printed_by(shell, self.command)
            except subprocess.TimeoutExpired:
                raise InvalidRequest(f"the key command did not exit within {_COMMAND_S:.0f} s") from None
            finally:
                if shell.poll() is None:
                    os.killpg(shell.pid, signal.SIGKILL)


def _other_forms(saved: bytes) -> list[bytes]:
    """Re-encode a key that is text; a binary key has no other forms. Re-encoding must not make a short text long enough."""
    try:
        text = decode_text([saved], "the master key").strip()
        if len(text.encode()) < KEY_BYTES:
            return []
    except (InvalidRequest, UnicodeError):
        return []
    texts = (lines.replace("\n", newline) for lines in (text, f"{text}\n") for newline in ("\n", "\r\n"))
    return [(bom + each).encode(encoding) for each in texts for bom, encoding in _SAVED_AS]


def _printed_by(shell: "subprocess.Popen[bytes]", command: str) -> bytes:
    """Run the command, and return its output. Stop reading once the output is too long for a key."""
    assert shell.stdin is not None and shell.stdout is not None
    deadline_s, printed = time.monotonic() + _COMMAND_S, b""
    with suppress(BrokenPipeError), shell.stdin:
        shell.stdin.write(os.fsencode(f"{{ {command}\n}} </dev/null"))
    output = select.poll()
    output.register(shell.stdout)
    while output.poll(1000 * max(0, deadline_s - time.monotonic())):
        if not (part := os.read(shell.stdout.fileno(), _KEY_BYTES_MAX)):
            break
        if len(printed := printed + part) > 2 * _KEY_BYTES_MAX:
            return printed
    if status := shell.wait(max(0, deadline_s - time.monotonic())):
        raise InvalidRequest(f"the key command has failed with status {status}: run it by hand to see why")
    return printed


@dataclass(frozen=True, slots=True)
class WrappedKey:
    """The data key, encrypted with a master key. It is not secret: backups and joining machines receive it."""

    key_id: str
    master_id: str
    wrapped: str
    changed_us: int
    """When the master key was set. A backup keeps the most recent wrapped key."""
    format: int = KEY_FORMAT

    @classmethod
    def of(cls, key: Key, master: Key, after_us: int = 0) -> "WrappedKey":
        wrapped = AeadCipher(master.derive(b"wrap")).seal(key.secret).hex()
        return cls(key.id, master.id, wrapped, max(after_us + 1, time.time_ns() // 1000))

    @classmethod
    def decode(cls, data: bytes, name: str) -> "WrappedKey":
        try:
            return _checked(typed(cls, json.loads(data)), name)
        except MALFORMED:
            raise InvalidRequest(f"{name} is damaged") from None

    def unwrap(self, source: KeySource, what: str) -> Key:
        """Decrypt the data key. `what` names the encrypted data in error messages."""
        master = source.closest_to(self.master_id)
        with suppress(ValueError):
            if secret := AeadCipher(master.derive(b"wrap")).open(bytes.fromhex(self.wrapped)):
                return Key(secret)
        if master.id == self.master_id:
            raise InvalidRequest(f"the master key is right, but the stored key of {what} is damaged")
        raise InvalidRequest(
            f"wrong master key: {what} needs the key with the id {self.master_id}, and {source} gives {master.id}."
            " Nothing was changed"
        )

    def rewrapped(self, old: KeySource, new: KeySource, what: str) -> "WrappedKey":
        """Wrap the data key with the new master key. This is idempotent, so an interrupted rotation can be repeated."""
        if (master := new.closest_to(self.master_id)).id == self.master_id:
            return self
        return self.of(self.unwrap(old, what), master, self.changed_us)


def _checked(key: WrappedKey, name: str) -> WrappedKey:
    if key.format != KEY_FORMAT:
        raise UnknownFormat(f"read {name}: format {key.format}, this release knows {KEY_FORMAT}")
    return key


@dataclass(frozen=True, slots=True)
class Encryption:
    """The content of encryption.json."""

    source: KeySource
    key: WrappedKey

    @classmethod
    def load(cls, path: Path) -> "Encryption":
        try:
            found: Encryption = typed(cls, json.loads(path.read_bytes()))
        except FileNotFoundError:
            raise InvalidRequest(
                f"the deployment is encrypted, but {path} is missing: put a copy back, such as that of another machine,"
                " or restore a backup into a new data directory"
            ) from None
        except OSError as error:
            raise InvalidRequest(f"read {path}: {error.strerror}") from None
        except MALFORMED:
            raise InvalidRequest(f"{path} is damaged: put a copy back, or restore a backup") from None
        _checked(found.key, str(path))
        return found

    def save(self, path: Path) -> None:
        write_privately(path, as_json(self) + b"\n", hand_over=True)


@dataclass(frozen=True, slots=True)
class DataKey(Key):
    """The deployment's unwrapped data key, with the path of its encryption.json."""

    file: Path

    def wrapped(self) -> WrappedKey:
        """Read the current wrapped key from the file, which `sixfold security rotate-key` may replace at any time."""
        found = Encryption.load(self.file).key
        if found.key_id != self.id:
            raise InvalidRequest(
                f"{self.file} belongs to another deployment: put this deployment's file back"
            )
        return found


def create_master_key(file: Path) -> bool:
    """Write a random master key, and return True, unless the file exists."""
    if os.path.lexists(file):
        return False
    write_privately(file, f"{secrets.token_hex(KEY_BYTES)}\n".encode(), replace=False)
    return True


def master_id_in(path: Path) -> str:
    """Return the ID of the master key that this encryption.json needs, or "" if the file cannot be read."""
    try:
        return Encryption.load(path).key.master_id
    except VolumeError:
        return ""


def load_data_key(path: Path | None) -> DataKey | None:
    """Load the data key for a process with `--encryption PATH`. Return None without that option."""
    if path is None:
        return None
    found = Encryption.load(path)
    return DataKey(found.key.unwrap(found.source, "this deployment").secret, path)


def add_encryption_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--encryption", type=Path, metavar="FILE", help=f"the {ENCRYPTION_FILE} of an encrypted deployment"
    )
