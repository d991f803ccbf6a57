"""Adds extensions to a running cluster: downloads their packages, preloads their libraries, and creates them.

Each step first checks whether it is needed, so an interrupted command can be repeated.
"""

from collections.abc import Sequence
from dataclasses import replace

from clients.deployment.control_client import ControlClient
from clients.instance import software_from, software_message
from clients.reporting import say
from cluster.engines.software import Software, version_key
from cluster.errors import CommandFailed
from operations.clusters.software import described, fetch_everywhere, restart_instance
from operations.postgres import extensions
from operations.postgres.extensions import PACKAGE_OF, Session
from proto.clusters_pb2 import ChangeClusterRequest
from proto.instance_pb2 import StatusReply
from proto.status_pb2 import ClusterStatus


class ExtensionInstaller:
    """One run of `sixfold extensions add`. The methods raise CommandFailed and psycopg.Error."""

    def __init__(
        self,
        client: ControlClient,
        status: ClusterStatus,
        writer: StatusReply,
        database: str,
        names: Sequence[str],
    ) -> None:
        self.restarted: list[str] = []
        self._client = client
        self._status = status
        self._writer = writer
        self._database = database
        self._names = names
        others = (
            each.report for each in status.instances if each.report.serves and each.id != writer.instance
        )
        # The writer restarts first: after a change of ICU, a reader starts only once the writer has recorded it.
        self._instances = [writer, *others]

    def prepare(self, *, allows_older: bool) -> None:
        """Give every instance the extensions' files and libraries. Only the instances that lack any restart."""
        cluster = described(self._client, self._status.cluster)
        packages = {package for each in self._instances for package in self._missing_packages(each)}
        if packages:
            requested = software_from(cluster.requested)
            wanted = replace(requested, extensions=tuple(sorted({*requested.extensions, *packages})))
            self._check_release(
                fetch_everywhere(self._client, cluster.name, Software("", wanted.extensions)), allows_older
            )
            self._client.change(ChangeClusterRequest(name=cluster.name, software=software_message(wanted)))
        # After the packages, because the API refuses a parameter group with pgaudit until the cluster has it.
        with self._session(self._writer) as session:
            if libraries := extensions.not_loaded(session, self._names):
                extensions.check_preloadable(session, libraries, cluster.options.settings)
                extensions.preload(session, libraries)
        for instance in [each for each in self._instances if self._needs_restart(each)]:
            say(f"Restarting {instance.instance}.")
            restart_instance(self._client, cluster.name, instance.instance)
            self.restarted.append(instance.instance)

    def create(self) -> dict[str, str]:
        """Create the extensions in the database, and return their versions."""
        with self._session(self._writer) as session:
            return {name: extensions.create(session, name) for name in self._names}

    def _session(self, instance: StatusReply) -> Session:
        return extensions.open_session(instance.sql_address, self._writer.login.user, self._database)

    def _missing_packages(self, instance: StatusReply) -> set[str]:
        with self._session(instance) as session:
            available = extensions.available(session)
        missing = [name for name in self._names if name not in available]
        if unknown := [name for name in missing if name not in PACKAGE_OF]:
            raise CommandFailed(_not_available(unknown[0], instance.instance))
        return {PACKAGE_OF[name] for name in missing}

    def _needs_restart(self, instance: StatusReply) -> bool:
        with self._session(instance) as session:
            lacks_files = bool(set(self._names) - extensions.available(session).keys())
            return lacks_files or bool(extensions.not_loaded(session, self._names))

    def _check_release(self, release: str, allows_older: bool) -> None:
        running = self._writer.engine_version
        if version_key(release) >= version_key(running):
            return
        problem = f"the package is built for PostgreSQL {release}, which is older than the running {running}"
        if self._status.HasField("regions"):
            raise CommandFailed(f"{problem}, and all regions of a global database need the same release")
        if not allows_older:
            raise CommandFailed(
                f"{problem} and lacks its fixes."
                " Accept that with --allow-older, or upgrade to a newer major version first"
            )


def _not_available(name: str, instance: str) -> str:
    if name == "wal2json":
        return (
            "wal2json is an output plugin, so there is nothing to create: it needs only your own binaries and"
            " wal_level=logical (docs/guides/extensions.md)"
        )
    return (
        f"{instance} has no extension {name[:80]!r}, and Sixfold cannot download it: `sixfold extensions` lists the"
        " others. Install it into your own PostgreSQL on every machine, and start with `sixfold up --postgres BINDIR`"
        " (docs/guides/extensions.md)"
    )
