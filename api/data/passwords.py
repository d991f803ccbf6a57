"""Checks a password against PostgreSQL's stored verifier. Pure, and deliberately slow."""

import hashlib
import hmac
import math

from cluster.security.passwords import is_scram_of


def matches(user: str, password: str, stored: str) -> bool:
    """Return whether the password matches `stored`, the role's `rolpassword`."""
    if stored.startswith("md5"):
        return hmac.compare_digest(stored, "md5" + hashlib.md5((password + user).encode()).hexdigest())
    return is_scram_of(stored, password, rounds_max=math.inf)
