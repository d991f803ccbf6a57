"""The actions that Sixfold lacks, and the parameters that it neither applies nor stores, and so rejects. Pure."""

from typing import Any, Final

from api.errors import ApiError, invalid_combination
from api.records import Fields

_NOT_AURORA: Final = "it is not for Aurora"
_REASONS: Final = {
    **dict.fromkeys(
        (
            "DBSecurityGroups",
            "DisableDomain",
            "DomainAuthSecretArn",
            "DomainDnsIps",
            "DomainFqdn",
            "DomainOu",
            "EnableCustomerOwnedIp",
            "OptionGroupName",
            "ResumeFullAutomationModeMinutes",
            "TdeCredentialPassword",
            "UseDefaultProcessorFeatures",
        ),
        _NOT_AURORA,
    ),
    "ClusterScalabilityType": "it does not shard a database",
    "DataGroupRestoreConfigurations": "it has no data groups",
    "EnableLimitlessDatabase": "it does not shard a database",
    "MasterUserAuthenticationType": "give the master user a password, and create another user for IAM tokens",
    "TagSpecifications": "automated backups have no tags; use Tags",
}
_DEFAULTS: Final = {"ClusterScalabilityType": "standard", "MasterUserAuthenticationType": "password"}

_INSTEAD_OF_BLUE_GREEN: Final = (
    "rehearse the change on a clone from RestoreDBClusterToPointInTime, and then make it with ModifyDBCluster."
    " For a copy that follows its source until you switch, use `sixfold import` and `sixfold cut-over`"
)


def unsupported_action(action: str) -> ApiError:
    usual = "docs/aws/rds-api.md lists the supported actions"
    advice = _INSTEAD_OF_BLUE_GREEN if action.endswith("BlueGreenDeployment") else usual
    return ApiError("UnsupportedOperation", f"Sixfold does not support {action}: {advice}")


def check_supported(given: Fields) -> None:
    """Raise ApiError if a request that changes something asks for what Sixfold would ignore."""
    for name, value in given.items():
        if name in _REASONS and not _is_default(name, value):
            raise invalid_combination(f"Sixfold does not support {name}: {_REASONS[name]}")


def _is_default(name: str, value: Any) -> bool:
    if name == "OptionGroupName" and value.startswith("default:"):
        return True
    return not value or value == _DEFAULTS.get(name)
