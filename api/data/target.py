"""Resolves the target of a call: the cluster's writer, and the account in the secret."""

import json
import re
from typing import NamedTuple

from api.arns import arn, in_region
from api.client_networks import check_network
from api.control_client import ControlClient
from api.data import mysql, postgres
from api.data.session import Account, DataSession, unavailable
from api.errors import ApiError, bad_request
from api.rds.inventory import Inventory, read_inventory
from api.records import ApiRecord, Fields
from api.resume import is_resuming, resume
from api.secretsmanager.store import find_secret
from cluster.engine import Login
from cluster.security.roles import Action, is_allowed
from proto import clusters_pb2 as pb


class CallTarget(NamedTuple):
    """The cluster, secret and database that a Data API call names."""

    cluster: pb.Cluster
    secret: ApiRecord
    database: str
    """Empty if the call names none."""
    needs_password: bool = False

    @property
    def owner(self) -> tuple[str, int, str]:
        """The cluster and secret. Only calls with the same owner may use a transaction."""
        return self.cluster.name, self.cluster.number, self.secret.fields["ARN"]

    async def connect(self) -> DataSession:
        _check_writer(self.cluster)
        try:
            return await self._log_in()
        except ApiError:
            if self.secret.cluster and any(each.writes and each.applying for each in self.cluster.instance):
                raise unavailable("it is applying new parameters or a new password") from None
            raise

    async def _log_in(self) -> DataSession:
        host, _, port = self.cluster.endpoint.rpartition(":")
        user, password = _credentials(self.secret)
        if self.cluster.engine == "mysql":
            return await mysql.connect(
                Account(host, int(port), self.database, user, password, self.needs_password)
            )
        database = self.database or self.cluster.options.admin.database or Login().database
        return await postgres.connect(Account(host, int(port), database, user, password, self.needs_password))


async def find_target(control: ControlClient, given: Fields) -> CallTarget:
    if given.get("schema"):
        raise bad_request("The parameter schema is not supported. Name the schema in the SQL.")
    if "\0" in given.get("database", ""):
        raise bad_request("The name of a database cannot hold U+0000.")
    # The secret is read first, so that the cluster's state includes any rotation that the secret shows.
    secret = await find_secret(control, given["secretArn"])
    inventory = await read_inventory(control, arn("cluster", ""))
    cluster = _cluster(inventory, given["resourceArn"])
    if control.caller:
        await check_network(control, control.caller.address, cluster.name)
    if not (record := inventory.record("cluster", cluster.name)).fields.get("HttpEndpointEnabled"):
        raise ApiError(
            "HttpEndpointNotEnabledException",
            f"HttpEndpoint is not enabled for resource {record.arn}. Call EnableHttpEndpoint.",
        )
    if not secret or "DeletedDate" in secret.fields:
        raise ApiError(
            "SecretsErrorException", "The secret in secretArn does not exist, or is marked for deletion."
        )
    if cluster.paused and not cluster.stopped and not given.get("transactionId"):
        await resume(control, cluster.name, "the Data API")
    return CallTarget(
        cluster, secret, given.get("database", ""), not is_allowed(control.who, Action.ADMINISTER)
    )


def _cluster(inventory: Inventory, resource: str) -> pb.Cluster:
    named = re.fullmatch(r"arn:[^:]*:rds:([^:]*):[^:]*:cluster:([^:]+)", resource, re.IGNORECASE)
    if named and (name := inventory.find("cluster", in_region(arn("cluster", named[2]), named[1]))):
        return inventory.clusters[name]
    raise bad_request(f"No cluster has the ARN {resource}. DescribeDBClusters shows DBClusterArn.")


def _check_writer(cluster: pb.Cluster) -> None:
    if cluster.stopped:
        raise ApiError(
            "InvalidResourceStateException", f"The cluster {cluster.name} is stopped. Call StartDBCluster."
        )
    if not cluster.instance:
        raise ApiError(
            "DatabaseNotFoundException", f"The cluster {cluster.name} has no instance. Call CreateDBInstance."
        )
    if not any(each.has_served for each in cluster.instance):
        raise ApiError(
            "DatabaseResumingException",
            f"The cluster {cluster.name} is starting. Try again in a few seconds.",
        )
    if any(each.writes and each.serves for each in cluster.instance):
        return
    if cluster.paused or is_resuming(cluster):
        raise ApiError(
            "DatabaseResumingException",
            f"The cluster {cluster.name} is resuming after being auto-paused. Try again in a few seconds.",
        )
    raise unavailable("it is restarting, or a failover is in progress")


def _credentials(secret: ApiRecord) -> tuple[str, str]:
    try:
        value = json.loads(secret.fields["SecretString"].removeprefix("\ufeff"))  # from a file with a BOM
        user, password = value["username"], value["password"]
        if user and b"\0" not in str.encode(user) + str.encode(password):
            return user, password
    except (ValueError, KeyError, TypeError, RecursionError):
        pass  # the exception's message could quote the secret
    raise ApiError(
        "InvalidSecretException", 'The secret must be JSON with the strings "username" and "password".'
    )
