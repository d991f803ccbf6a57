"""Tells gateways how clients log in to this server."""

import asyncio
from collections.abc import Iterable
from typing import Final

import psycopg

from cluster.engine import LoginRules
from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.monitor import MUST_LEAVE, Monitor

_RULES: Final = f"""
SELECT current_setting('ssl')::bool AS has_tls, current_setting('max_connections')::int AS max_connections,
       (SELECT rolpassword FROM pg_authid WHERE rolname = %s::name AND rolpassword ^@ 'SCRAM-SHA-256$') AS verifier,
       coalesce(nullif(current_setting('ssl_min_protocol_version'), ''), 'TLSv1') || ',' ||
       coalesce(nullif(current_setting('ssl_max_protocol_version'), ''), 'TLSv1.3') AS versions,
       current_setting('ssl_ciphers') AS ciphers, current_setting('ssl_ecdh_curve') AS curve,
       {MUST_LEAVE}
"""
"""This returns only SCRAM verifiers. An MD5 hash is enough to log in, so it must not leave the server."""


class GatewayLogins:
    """Queries the server for the LoginRules that a gateway asks for."""

    def __init__(self, monitor: Monitor, chosen: Iterable[str]) -> None:
        """`chosen` are the names of the settings of --set."""
        self._monitor = monitor
        self._is_users_own = bool({"hba_file", "ssl_cert_file"} & {name.lower() for name in chosen})
        self._lock = asyncio.Lock()

    async def rules(self, user: str) -> LoginRules:
        try:
            async with self._lock:
                row = await self._monitor.query(_RULES, ("" if self._is_users_own else user,))
        except psycopg.Error as error:
            raise EngineError(str(error)) from error
        return LoginRules(
            self._is_users_own,
            row.has_tls,
            row.max_connections,
            row.verifier or "",
            row.versions,
            row.ciphers,
            row.curve,
        )

    def close(self) -> None:
        self._monitor.close()
