"""Gives the cluster of a PostgreSQL import the packages and libraries of its source's extensions."""

from collections.abc import Iterator, Sequence
from contextlib import suppress

import psycopg
from psycopg.sql import SQL, Identifier

from clients.deployment.engines import running_version
from clients.deployment.readiness import status_with_retry
from clients.reporting import say
from operations.importing.cluster import ImportingCluster
from operations.importing.findings import Handling, Item
from operations.postgres import extensions
from operations.postgres.adding_extensions import ExtensionInstaller
from operations.postgres.extensions import Session


def extensions_of(session: Session) -> dict[str, str]:
    """Return the version of each extension that the database has created."""
    return dict(
        session.execute(
            "SELECT extname, extversion FROM pg_extension WHERE oid >= 16384 ORDER BY 1"
        ).fetchall()
    )


def add_extensions(
    cluster: ImportingCluster, names: Sequence[str], database: str, *, keeps_release: bool
) -> None:
    """Download and preload what is missing, which restarts the cluster. The copy creates the extensions."""
    target = cluster.target()
    with extensions.open_session(target.address, target.login.user, "template1") as session:
        if set(names) <= extensions.available(session).keys() and not extensions.not_loaded(session, names):
            return
        with suppress(psycopg.errors.DuplicateDatabase):  # pg_cron is configured for the installer's database
            session.execute(SQL("CREATE DATABASE {} TEMPLATE template0").format(Identifier(database)))
    status = status_with_retry(cluster.client, cluster.name)
    (writer,) = (each.report for each in status.instances if each.id == status.writer)
    ExtensionInstaller(cluster.client, status, writer, database, names).prepare(
        allows_older=not keeps_release
    )
    if (release := running_version(status_with_retry(cluster.client, cluster.name))) != writer.engine_version:
        say(
            f"The packages of the source's extensions are built for PostgreSQL {release}, so {cluster.name} runs that"
            f" release instead of {writer.engine_version}. A later --engine-version may have a current release."
        )


def extension_substitutes(source: Session, target: Session) -> Iterator[Item]:
    ours = extensions_of(target)
    for name, version in extensions_of(source).items():
        if ours.get(name, version) != version:
            advice = (
                "the cluster has the version that its binaries include; read the extension's release notes"
            )
            yield Item("extension", f"{name} {version} (now {ours[name]})", Handling.NAMED, advice)
