"""The Describe operations for resources that Sixfold does not have. Inventory tools call all of them."""

from functools import partial
from typing import Final

from api.control_client import ControlClient
from api.errors import ApiError
from api.rds.inventory import read_inventory
from api.rds.protocol.idempotency import Operation
from api.rds.protocol.model import CODEC
from api.records import Fields

_NOT_FOUND: Final = {
    "BlueGreenDeploymentIdentifier": "BlueGreenDeploymentNotFoundFault",
    "DataGroupIdentifier": "DataGroupNotFoundFault",
    "DBCapacityReservationIdentifier": "DBCapacityReservationNotFound",
    "DBClusterGroupIdentifier": "DBClusterGroupNotFound",
    "DBClusterGroupSnapshotIdentifier": "DBClusterGroupSnapshotNotFound",
    "DbClusterResourceId": "DBClusterAutomatedBackupNotFoundFault",
    "DBInstanceAutomatedBackupsArn": "DBInstanceAutomatedBackupNotFound",
    "DBSecurityGroupName": "DBSecurityGroupNotFound",
    "DBShardGroupIdentifier": "DBShardGroupNotFound",
    "DBSnapshotIdentifier": "DBSnapshotNotFound",
    "ExportTaskIdentifier": "ExportTaskNotFound",
    "IntegrationIdentifier": "IntegrationNotFoundFault",
    "OptionGroupName": "OptionGroupNotFoundFault",
    "ReservedDBInstanceId": "ReservedDBInstanceNotFound",
    "ReservedDBInstancesOfferingId": "ReservedDBInstancesOfferingNotFound",
}
"""For each parameter that names a resource: the error, if the operation's model has it."""


def empty_lists() -> dict[str, Operation]:
    """Return an operation for every Describe action. Those that Sixfold implements replace them."""
    actions = (each for each in CODEC.model.operation_names if each.startswith("Describe"))
    return {action: partial(_describe, action) for action in actions}


async def _describe(action: str, control: ControlClient, given: Fields) -> Fields:
    model = CODEC.model.operation_model(action)
    codes = {each.error_code for each in model.error_shapes}
    for name, value in given.items():
        if value and _NOT_FOUND.get(name) in codes:
            raise ApiError(_NOT_FOUND[name], f"{value} not found: Sixfold has no resources of this type.")
    if given.get("DBInstanceIdentifier") and "DBInstanceNotFound" in codes:
        (await read_inventory(control)).instance(given["DBInstanceIdentifier"])
    if given.get("DBClusterIdentifier") and "DBClusterNotFoundFault" in codes:
        (await read_inventory(control)).cluster(given["DBClusterIdentifier"])
    empty: Fields = {"list": [], "structure": {}}
    return {name: empty.get(shape.type_name) for name, shape in model.output_shape.members.items()}
