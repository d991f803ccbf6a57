"""The password of `clone --login`: chooses it, waits until the clone has it, and builds the URL."""

import secrets
import time
from urllib.parse import urlsplit

from clients.deployment.control_client import RETRY_S, ControlClient
from clients.deployment.engines import login_of
from clients.deployment.readiness import READY_S_MAX, StartDeadline
from cluster.errors import CommandFailed
from cluster.security.clone_login import refusal_text
from cluster.security.roles import clone_password_of
from operations.clusters.software import described
from proto.clusters_pb2 import Cluster
from proto.status_pb2 import ClusterStatus
from sixfold.cluster_steps.urls import urls_object


class LoginRefused(CommandFailed):
    """The clone's writer has refused to give the role a password."""


def password_for(client: ControlClient, clone: str) -> str:
    """Return the same password for the same token and clone, and a random one without a token."""
    return clone_password_of(client.token or secrets.token_hex(20), clone)


def wait_for_login(client: ControlClient, clone: str) -> None:
    """Wait until the writer confirms the clone's login, if there is one. Raises LoginRefused or CommandFailed."""
    deadline = StartDeadline(READY_S_MAX)
    while (found := described(client, clone)).login and not found.paused:
        for each in found.instance:
            if each.writes and not each.applying and each.HasField("login_refusal"):
                if each.login_refusal:
                    raise LoginRefused(refusal_text(found.login, each.login_refusal))
                return
        if deadline.has_passed:
            reasons = "".join(f"; {each.name}: {each.failure}" for each in found.instance if each.failure)
            raise CommandFailed(f"{clone} has not confirmed the password of {found.login}{reasons}")
        time.sleep(RETRY_S)


def login_object(
    status: ClusterStatus, clone: Cluster, user: str, password: str, database: str | None
) -> dict[str, object]:
    """Return the URLs, and the parts of the writer's."""
    database = login_of(status.instances, database).database
    urls = urls_object(status, clone, database, user, password)
    parts = urlsplit(urls["url"] or "")
    where = {"host": parts.hostname, "port": parts.port, "database": database}
    return {**urls, **where, "user": user, "password": password}
