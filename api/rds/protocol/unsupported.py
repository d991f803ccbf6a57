"""The request parameters that Sixfold neither applies nor stores. It rejects them instead of dropping them. Pure."""

from typing import Any, Final

from api.errors import invalid_combination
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


def check_supported(given: Fields) -> None:
    """Raise ApiError if a request that changes something asks for what Sixfold would ignore."""
    for name, value in given.items():
        if name in _REASONS and not _is_default(name, value):
            raise invalid_combination(f"Sixfold does not support {name}: {_REASONS[name]}")


def _is_default(name: str, value: Any) -> bool:
    if name == "OptionGroupName" and value.startswith("default:"):
        return True
    return not value or value == _DEFAULTS.get(name)
