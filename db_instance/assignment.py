"""What an assignment means for an instance: its role, and the parameters of its engine."""

from enum import StrEnum

from cluster.assignment import Assignment
from db_instance.engines.engine import DesiredParameters


class Role(StrEnum):
    """The role of an instance. A member of a multi-writer cluster counts as a writer."""

    NONE = ""
    """No assignment has arrived yet."""
    WRITER = "writer"
    READER = "reader"


def desired_parameters(assignment: Assignment, instance: str) -> DesiredParameters:
    # In a multi-writer cluster only one member creates accounts, because the same statement on two would
    # conflict.
    group = assignment.group
    account_creator = group.peers[0].id if group and group.peers else assignment.writer
    return DesiredParameters(
        assignment.parameters,
        instance,
        assignment.writer,
        assignment.siblings,
        assignment.reached_at,
        makes_accounts=account_creator == instance,
        awaits_accounts=not assignment.database.region_state.follows,
        is_staging=assignment.is_staging,
    )
