"""The password that a role has in one clone only. Pure."""

import hashlib
import re
from dataclasses import dataclass, field
from typing import Final

from cluster.engine import EngineName
from cluster.security.passwords import SALT_BYTES, verifier_of
from volume.errors import InvalidRequest

_USER: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,62}")
_BASE64: Final = "[A-Za-z0-9+/]"
_VERIFIERS: Final = {
    EngineName.POSTGRES: rf"SCRAM-SHA-256\$4096:{_BASE64}{{20}}\${_BASE64}{{43}}=:{_BASE64}{{43}}=",
    EngineName.MYSQL: rf"\$A\$005\${_BASE64}{{20}}[A-Za-z0-9./]{{43}}",
}
"""PostgreSQL would take other text for the password itself, and more rounds would make each login expensive."""


@dataclass(frozen=True, slots=True)
class CloneLogin:
    """An existing role, and the verifier of its password. Each start of the engine sets it before it admits the role."""

    user: str
    verifier: str = field(repr=False)


def new_login(engine: EngineName, user: str, password: str) -> CloneLogin:
    """Build the login for a generated password. Raises InvalidRequest.

    The salt depends on the password, because a new one would invalidate the keys with which gateways move sessions.
    """
    salt = hashlib.sha256(f"salt {password}".encode()).digest()[:SALT_BYTES]
    check_login(engine, login := CloneLogin(user, verifier_of(engine, password, salt)))
    return login


def check_login(engine: EngineName, login: CloneLogin) -> None:
    if not _USER.fullmatch(login.user):
        raise InvalidRequest("the role of a clone's login needs a name of 1 to 63 letters, digits and _.-")
    if not re.fullmatch(_VERIFIERS[engine], login.verifier):
        raise InvalidRequest(f"the verifier of the clone's login does not have the format for {engine.label}")


def refusal_text(user: str, reason: str) -> str:
    return f"{user} gets no password for this clone, because it {reason}"
