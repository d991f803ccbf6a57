"""The password of `clone --login`: chooses it, waits until the clone has it, and builds the URL."""

import secrets
import time
from urllib.parse import quote

from cluster.engine import EngineName, parse_engine_name
from cluster.security.clone_login import refusal_text
from cluster.security.roles import clone_password_of
from cluster.states import MachineState
from operations.clusters.software import described
from operations.deployment.control_client import RETRY_S, ControlClient
from operations.deployment.engines import login_of
from operations.deployment.readiness import READY_S_MAX, StartDeadline
from operations.errors import CommandFailed
from proto.status_pb2 import ClusterStatus
from runtime.network.addresses import address_at, host_and_port
from sixfold.engines import CLIENTS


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


def login_object(status: ClusterStatus, user: str, password: str, database: str | None) -> dict[str, object]:
    """Return the URL and its parts. It names one machine, because most frameworks accept only one."""
    engine, (host, port) = parse_engine_name(status.engine), host_and_port(status.endpoint)
    host = next((each.host for each in status.machines if each.state == MachineState.RUNNING), host)
    database = database or login_of(status.instances).database
    query = "?sslmode=require" if status.machines and engine is EngineName.POSTGRES else ""
    where = f"{address_at(host, port)}/{quote(database, safe='')}{query}"
    url = f"{CLIENTS[engine].URL_SCHEME}://{user}:{password}@{where}"
    return {"url": url, "host": host, "port": port, "user": user, "password": password, "database": database}
