"""Password verifiers in each engine's format, so that the control plane and the instances never store a password itself."""

import hashlib
import hmac
import re
import stringprep
import unicodedata
from base64 import b64decode, b64encode
from itertools import cycle, islice
from typing import Final

from cluster.engine import EngineName
from volume.errors import InvalidRequest

SALT_BYTES: Final = 15
"""In Base64 these are the 20 characters that MySQL requires."""

_SCRAM_ROUNDS: Final = 4096
_CRYPT_ROUNDS: Final = 5000
_CRYPT_DIGITS: Final = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_MYSQL_BYTES_MAX: Final = 256
_PROHIBITED: Final = (
    stringprep.in_table_a1,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
)


def is_one_line(password: str) -> bool:
    """Return True for valid Unicode without control characters. Unlike `str.isprintable`, this accepts every kind
    of space."""
    return not any(unicodedata.category(each) in ("Cc", "Cs", "Zl", "Zp") for each in password)


def check_chosen(password: str) -> None:
    """Raise InvalidRequest unless `sixfold` can have this password in both engines."""
    if not (password.strip() and is_one_line(password) and len(password.encode()) <= _MYSQL_BYTES_MAX):
        raise InvalidRequest(f"a password is one line of text with 1 to {_MYSQL_BYTES_MAX} bytes")


def sasl_prepared(password: str) -> str:
    """Return what PostgreSQL hashes: the password after SASLprep (RFC 4013), or unchanged if SASLprep refuses it."""
    spaced = (" " if stringprep.in_table_c12(each) else each for each in password)
    mapped = "".join(each for each in spaced if not stringprep.in_table_b1(each))
    if not mapped or any(in_table(each) for each in mapped for in_table in _PROHIBITED):
        return password
    right_to_left = [stringprep.in_table_d1(each) for each in mapped]
    is_one_way = right_to_left[0] and right_to_left[-1] and not any(map(stringprep.in_table_d2, mapped))
    return password if any(right_to_left) and not is_one_way else unicodedata.normalize("NFKC", mapped)


def verifier_of(engine: EngineName, password: str, salt: bytes) -> str:
    """Compute a password's verifier, in a few milliseconds. `salt` is SALT_BYTES random bytes. Raises InvalidRequest."""
    assert len(salt) == SALT_BYTES
    if engine is EngineName.MYSQL:
        if len(password.encode()) > _MYSQL_BYTES_MAX:
            raise InvalidRequest(
                f"a MySQL password can have at most {_MYSQL_BYTES_MAX} bytes: choose a shorter one"
            )
        return f"$A$005${_base64(salt)}{_crypt_text(_sha256_crypt(password.encode(), b64encode(salt)))}"
    return _scram(password, salt, _SCRAM_ROUNDS)


def native_verifier_of(password: str) -> str:
    """Compute a password's verifier for mysql_native_password."""
    return "*" + hashlib.sha1(hashlib.sha1(password.encode()).digest()).hexdigest().upper()


def is_scram_of(verifier: str, password: str, rounds_max: float = 999_999) -> bool:
    """Is this the password's SCRAM verifier? To bound the CPU time, one above `rounds_max` never matches."""
    found = re.match(r"SCRAM-SHA-256\$([1-9]\d{0,9}):((?:[A-Za-z\d+/=]{4})+)\$", verifier)
    if found is None or (rounds := int(found[1])) > rounds_max:
        return False
    return hmac.compare_digest(verifier.encode(), _scram(password, b64decode(found[2]), rounds).encode())


def _scram(password: str, salt: bytes, rounds: int) -> str:
    salted = hashlib.pbkdf2_hmac("sha256", sasl_prepared(password).encode(), salt, rounds)
    stored = _sha256(hmac.digest(salted, b"Client Key", "sha256"))
    server = hmac.digest(salted, b"Server Key", "sha256")
    return f"SCRAM-SHA-256${rounds}:{_base64(salt)}${_base64(stored)}:{_base64(server)}"


def _sha256_crypt(password: bytes, salt: bytes) -> bytes:
    """Drepper's SHA-crypt, as caching_sha2_password uses it. Libraries refuse MySQL's salt, which is longer than 16 bytes."""
    size = len(password)
    other = _sha256(password + salt + password)
    by_bits = b"".join(other if bit == "1" else password for bit in reversed(f"{size:b}"))
    digest = _sha256(password + salt + _repeated(other, size) + by_bits)
    key = _repeated(_sha256(password * size), size)
    salt_sequence = _repeated(_sha256(salt * (16 + digest[0])), len(salt))
    for round_number in range(_CRYPT_ROUNDS):
        first, last = (key, digest) if round_number % 2 else (digest, key)
        digest = _sha256(
            first + salt_sequence * (round_number % 3 != 0) + key * (round_number % 7 != 0) + last
        )
    return digest


def _crypt_text(digest: bytes) -> str:
    """Encode a digest in SHA-crypt's own Base64, which shuffles the bytes."""
    groups = [[digest[(21 * group + step) % 30] for step in (0, 10, 20)] for group in range(10)]
    numbers = [int.from_bytes(bytes(each), "big") for each in (*groups, [digest[31], digest[30]])]
    return "".join(_CRYPT_DIGITS[number >> shift & 63] for number in numbers for shift in (0, 6, 12, 18))[:43]


def _repeated(data: bytes, size: int) -> bytes:
    return bytes(islice(cycle(data), size))


def _sha256(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def _base64(data: bytes) -> str:
    return b64encode(data).decode()
