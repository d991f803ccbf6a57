"""The environment variables that lead a program to a cluster, and to the AWS APIs of its deployment."""

import os
import re
from typing import Final
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

from cluster.engine import EngineName
from runtime.network.addresses import address_at, is_loopback
from sixfold.temporary.aws_settings import with_aws_variables
from sixfold.temporary.cluster import RunningCluster

_RAILS_OVERRIDE: Final = "PRIMARY_DATABASE_URL"
"""Rails prefers it to DATABASE_URL."""

_OF_ANOTHER_SERVER: Final = {
    EngineName.POSTGRES: (
        "PGHOSTADDR",
        "PGSERVICE",
        "PGCLUSTER",
        "PGSSL",
        "PGREQUIRE",
        "PGCHANNEL",
        "PGGSS",
        "PGTARGET",
        _RAILS_OVERRIDE,
    ),
    EngineName.MYSQL: ("MYSQL_UNIX_PORT", _RAILS_OVERRIDE),
}
"""The prefixes of variables that would override the cluster's address, or refuse its login."""


def environment_for(cluster: RunningCluster) -> dict[str, str]:
    """Return this process's environment, changed so that a program and its `sixfold` commands use the cluster.

    The AWS APIs of a deployment that others use would reach beyond the cluster, so they are left out.
    """
    commands, dropped = cluster.commands, _OF_ANOTHER_SERVER[cluster.engine]
    inherited = with_aws_variables(cluster) if commands.is_temporary else os.environ
    return {
        **{name: value for name, value in inherited.items() if not name.startswith(dropped)},
        "DATABASE_URL": cluster.url,
        "DATABASE_READER_URL": cluster.reader_url,
        "JDBC_DATABASE_URL": _jdbc_url(cluster),
        **_engine_variables(cluster),
        **commands.own_variables(cluster.name),
        **({} if commands.is_temporary else commands.guard_variables(cluster.name)),
    }


def _engine_variables(cluster: RunningCluster) -> dict[str, str]:
    parts = urlsplit(cluster.url)
    port, password = str(cluster.port), unquote(parts.password or "")
    if cluster.engine is EngineName.MYSQL:
        return {
            "MYSQL_HOST": cluster.host,
            "MYSQL_TCP_PORT": port,
            "MYSQL_PWD": password,
            # Applications read the following ones.
            "MYSQL_PORT": port,
            "MYSQL_USER": cluster.user,
            "MYSQL_PASSWORD": password,
            "MYSQL_DATABASE": cluster.database,
            "MYSQL2_DATABASE_URL": parts._replace(scheme="mysql2").geturl(),
            "MYSQL_DSN": _go_dsn(cluster, password),
        }
    return {
        "PGHOST": cluster.host,
        "PGPORT": port,
        "PGUSER": cluster.user,
        "PGPASSWORD": password,
        "PGDATABASE": cluster.database,
        # Loopback has no TLS, which Go's lib/pq requires by default.
        "POSTGRES_DSN": parts._replace(query=parts.query or "sslmode=disable").geturl(),
        **{f"PG{name.upper()}": value for name, value in parse_qsl(parts.query)},
    }


def _jdbc_url(cluster: RunningCluster) -> str:
    """PostgreSQL's and MariaDB's drivers take the account only as parameters."""
    parts, parameters = urlsplit(cluster.url), {"user": cluster.user}
    if parts.password:
        parameters["password"] = unquote(parts.password)
    if cluster.engine is EngineName.MYSQL and parts.password:
        parameters |= (
            {"allowPublicKeyRetrieval": "true"} if is_loopback(cluster.host) else {"sslMode": "REQUIRED"}
        )
    query = urlencode(parameters | dict(parse_qsl(parts.query)), quote_via=quote)
    return f"jdbc:{parts.scheme}://{address_at(cluster.host, cluster.port)}{parts.path}?{query}"


def _go_dsn(cluster: RunningCluster, password: str) -> str:
    """go-sql-driver/mysql takes no URL. It decodes only the database's name, and only since version 1.8."""
    account = f"{cluster.user}:{password}" if password else cluster.user
    database = re.sub(r"[%/?]", lambda found: quote(found[0], safe=""), cluster.database)
    tls = "" if is_loopback(cluster.host) else "&tls=skip-verify"
    return f"{account}@tcp({address_at(cluster.host, cluster.port)})/{database}?parseTime=true{tls}"
