"""Rules for users' access tokens. The metadata stores hashes of a token, never the token. Pure."""

import hmac
import re
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final

from cluster.security.roles import (
    TOKEN,
    AccessRole,
    CloneScope,
    Principal,
    aws_secret_of,
    digest_of,
    key_id_of,
)
from volume.errors import InvalidRequest

TOKENS_MAX: Final = 500
LIFETIME_S_MAX: Final = 366 * 24 * 3600
_LASTING_S: Final = 14 * 24 * 3600
_NAME: Final = re.compile(r"\w[\w.@+-]{0,63}")
_ASK: Final = "ask an administrator for a new one (`sixfold tokens create`)"


class TokenState(StrEnum):
    """Whether an access token can be used. The values appear in `--json`."""

    VALID = "valid"
    ENDED = "ended"
    REVOKED = "revoked"


@dataclass(frozen=True, slots=True)
class AccessToken:
    """The stored form of a user's access token."""

    id: str
    name: str
    right: AccessRole
    made_s: float
    ends_s: float
    digest: str = field(repr=False)
    aws_secret: str = field(repr=False)
    """Another hash of the token. An AWS signature can be verified only with the secret that created it."""
    revoked: bool = False
    scope: CloneScope | None = None
    """Set if and only if the role is CLONE."""

    def state(self, now_s: float) -> TokenState:
        if self.revoked:
            return TokenState.REVOKED
        return TokenState.VALID if now_s < self.ends_s else TokenState.ENDED


AccessTokens = tuple[AccessToken, ...]


def new_token(secret: str, name: str, role: AccessRole, lifetime_s: int, now_s: float) -> AccessToken:
    if not _NAME.fullmatch(name) or TOKEN.search(name):
        raise InvalidRequest(
            "a token's name must have 1 to 64 letters, digits and _.@+-, such as jane@example.com"
        )
    if not 0 < lifetime_s <= LIFETIME_S_MAX:
        raise InvalidRequest("a token's lifetime must be between one second and one year")
    hashes = digest_of(secret), aws_secret_of(secret)
    return AccessToken(key_id_of(secret), name, role, now_s, now_s + lifetime_s, *hashes)


def with_token(tokens: AccessTokens, new: AccessToken) -> AccessTokens:
    """Add a token. Expired and revoked ones are kept until the limit, so that errors can name them."""
    if len(tokens) < TOKENS_MAX:
        return (*tokens, new)
    inactive = next((each for each in tokens if each.state(new.made_s) is not TokenState.VALID), None)
    if inactive is None:
        raise InvalidRequest(f"the limit of {TOKENS_MAX} valid tokens is reached: revoke one first")
    return (*(each for each in tokens if each is not inactive), new)


def find_tokens(tokens: AccessTokens, name_or_id: str) -> AccessTokens:
    return tuple(each for each in tokens if name_or_id in (each.name, each.id))


def with_revoked(tokens: AccessTokens, name_or_id: str) -> AccessTokens:
    if not (found := find_tokens(tokens, name_or_id)):
        raise InvalidRequest("no token has that name or ID: `sixfold tokens list` shows them")
    return tuple(replace(each, revoked=True) if each in found else each for each in tokens)


def lasting_tokens(tokens: AccessTokens) -> AccessTokens:
    """Return the tokens whose expiry deserves a warning: those for two weeks or more, unless their name has a later one."""
    last = {each.name: each for each in sorted(tokens, key=lambda it: it.ends_s) if not each.revoked}
    return tuple(each for each in last.values() if each.ends_s >= each.made_s + _LASTING_S)


def principal_of(tokens: AccessTokens, token: str, now_s: float) -> Principal:
    digest = digest_of(token)
    return _principal(next((it for it in tokens if hmac.compare_digest(it.digest, digest)), None), now_s)


def principal_of_key(tokens: AccessTokens, key_id: str, now_s: float) -> Principal:
    """Look up a user by key id.

    The id is no secret, so call this only for a process that verifies the signature. The API, the console and
    IAM logins all depend on this, so none of them admits a clone token.
    """
    who = _principal(next((each for each in tokens if each.id == key_id), None), now_s)
    if who.right is AccessRole.CLONE:
        return Principal(who.name, key_id=key_id, problem="a clone token works only with the command line")
    return who


def _principal(token: AccessToken | None, now_s: float) -> Principal:
    if token is None:
        return Principal("", problem=f"the token does not belong to this deployment: {_ASK}")
    if (state := token.state(now_s)) is not TokenState.VALID:
        status = "was revoked" if state is TokenState.REVOKED else "has expired"
        return Principal(token.name, key_id=token.id, problem=f"the token of {token.name} {status}: {_ASK}")
    return Principal(token.name, token.right, key_id=token.id, scope=token.scope)
