"""Changes the passwords that the deployment generates, in a running writer."""

import hmac
import shlex
from functools import lru_cache
from typing import Final

from cluster.engine import EngineName
from cluster.security.passwords import SALT_BYTES, verifier_of
from db_instance.engines.mysql.configuration.accounts import PASSWORD_FILE, REPLICA
from db_instance.engines.mysql.files.data import MysqlData
from db_instance.engines.mysql.sessions import SqlSession

_HAS_SECOND_PASSWORD: Final = f"SELECT 1 FROM mysql.user WHERE user = '{REPLICA}' AND user_attributes->>'$.additional_password' IS NOT NULL"


def token_password_of(replica_password: str) -> str:
    """Derive the password of the accounts that use IAM tokens, so that all instances and copies agree on it."""
    return hmac.digest(replica_password.encode(), b"accounts that take tokens", "sha256").hex()


@lru_cache(maxsize=2)
def token_verifier_of(replica_password: str) -> str:
    return verifier_of(
        EngineName.MYSQL, token_password_of(replica_password), b"tokens".ljust(SALT_BYTES, b"!")
    )


async def set_replica_password(session: SqlSession, data: MysqlData, new: str) -> None:
    """Change the replicas' password, and the one that is derived from it. After an interruption, call this again.

    The account has both passwords while the file changes, so readers can follow a restore to any point in time.
    """
    if (old := await data.replica_password()) != new:
        retain = "" if await session.query(_HAS_SECOND_PASSWORD) else "RETAIN CURRENT PASSWORD"
        await session.query(f"ALTER USER {REPLICA} IDENTIFIED BY %s {retain}", new)
        marked, verifier = (
            "SELECT user, host FROM mysql.user WHERE authentication_string = %s",
            token_verifier_of(new),
        )
        for row in await session.query(marked, token_verifier_of(old)):
            await session.query(
                "ALTER USER %s@%s IDENTIFIED WITH caching_sha2_password AS %s", *row.values(), verifier
            )
        await data.run(
            f"printf %s {shlex.quote(new)} > ../password && sync ../password && mv ../password {PASSWORD_FILE} && sync ."
        )
    if await session.query(_HAS_SECOND_PASSWORD):
        await session.query(f"ALTER USER {REPLICA} DISCARD OLD PASSWORD")
