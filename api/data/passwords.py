"""Checks a password against PostgreSQL's stored verifier. Pure, and deliberately slow."""

import base64
import hashlib
import hmac
import re
from typing import Final

from cluster.passwords import sasl_prepared

_SCRAM: Final = re.compile(r"SCRAM-SHA-256\$(\d+):([^$]+)\$([^:]+):.+")


def matches(user: str, password: str, stored: str) -> bool:
    """Return whether the password matches `stored`, the role's `rolpassword`."""
    if not (scram := _SCRAM.fullmatch(stored)):
        return hmac.compare_digest(stored, "md5" + hashlib.md5((password + user).encode()).hexdigest())
    rounds, salt, key = int(scram[1]), base64.b64decode(scram[2]), base64.b64decode(scram[3])
    return hmac.compare_digest(key, _stored_key(sasl_prepared(password), salt, rounds))


def _stored_key(password: str, salt: bytes, rounds: int) -> bytes:
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, rounds)
    return hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
