"""Creates the database that --database names."""

from importlib import import_module

from clients.deployment.engines import use_password
from clients.deployment.sql_target import connection_target
from cluster.engine import EngineName
from cluster.engines.mysql_names import quote_name
from cluster.errors import CommandFailed
from operations.history.engine import Server
from operations.history.past import history_engine
from proto.status_pb2 import ClusterStatus
from runtime.installation import module_name
from sixfold.display.output import console
from sixfold.options import Deployment


def ensure_database(deployment: Deployment, status: ClusterStatus, name: str) -> None:
    """Create the database if the cluster lacks it. A cluster that accepts no writes now, such as a paused one, stays as it is."""
    reports = (instance.report for instance in status.instances)
    if not any(report.role == "writer" and report.serves and not report.follows for report in reports):
        return
    if deployment.control is None:
        use_password(deployment.data_dir)
    server = Server(
        *connection_target(deployment.data_dir, deployment.control, status.cluster, None, reader=False)
    )
    engine = history_engine(server.engine)
    quoted = quote_name(name) if server.engine is EngineName.MYSQL else '"{}"'.format(name.replace('"', '""'))
    try:
        if not import_module(module_name(f"operations.{server.engine}.staging")).has_database(server, name):
            engine.result(server, f"CREATE DATABASE {quoted}", read_only=False)
            console.out(f"Created the database {name}.")
    except engine.ERROR as error:
        raise CommandFailed(f"cannot create the database {name!r}: {engine.error_text(error)}") from error
