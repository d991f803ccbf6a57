"""Tells gateways how clients log in to this server."""

from collections.abc import Iterable
from typing import Final

from cluster.engine import LoginRules
from db_instance.engines.postgres.monitoring.monitor import MUST_LEAVE, Monitor

_RULES: Final = f"""
SELECT current_setting('ssl')::bool AS has_tls, current_setting('max_connections')::int AS max_connections,
       (SELECT rolpassword FROM pg_authid WHERE rolname = %s::name AND rolpassword ^@ 'SCRAM-SHA-256$') AS verifier,
       coalesce(nullif(current_setting('ssl_min_protocol_version'), ''), 'TLSv1') || ',' ||
       coalesce(nullif(current_setting('ssl_max_protocol_version'), ''), 'TLSv1.3') AS versions,
       current_setting('ssl_ciphers') AS ciphers, current_setting('ssl_ecdh_curve') AS curve,
       {MUST_LEAVE}
"""
"""This returns only SCRAM verifiers. An MD5 hash is enough to log in, so it must not leave the server."""


async def login_rules(monitor: Monitor, chosen: Iterable[str], user: str) -> LoginRules:
    """Query the server for a user's LoginRules. `chosen` are the names of the settings of --set. Raises EngineError."""
    is_users_own = any(name.lower() in ("hba_file", "ssl_cert_file") for name in chosen)
    row = await monitor.locked_query(_RULES, ("" if is_users_own else user,))
    verifier = row.verifier or ""
    return LoginRules(
        is_users_own, row.has_tls, row.max_connections, verifier, row.versions, row.ciphers, row.curve
    )
