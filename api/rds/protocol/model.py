"""botocore's model of RDS, and the rule by which a request's parameters become fields of a description."""

from typing import Final

from api.protocols.query import QueryCodec
from api.rds.serverless import SCALING
from api.records import Fields

CODEC: Final = QueryCodec("rds")

_FIELD_OF: Final = {
    "DBClusterParameterGroupName": "DBClusterParameterGroup",
    "EnableCloudwatchLogsExports": "EnabledCloudwatchLogsExports",
    "EnableGlobalWriteForwarding": "GlobalWriteForwardingRequested",
    "EnableHttpEndpoint": "HttpEndpointEnabled",
    "EnableInternetAccessGateway": "InternetAccessGatewayEnabled",
    "EnableVPCNetworking": "VPCNetworkingEnabled",
    "EnablePerformanceInsights": "PerformanceInsightsEnabled",
    "ScalingConfiguration": "ScalingConfigurationInfo",
    "Tags": "TagList",
}


def fields_to_store(given: Fields, shape: str, before: Fields) -> Fields:
    """Return the parameters that the shape has a field for, by field name. No shape has a field for a
    password.
    """
    members = CODEC.model.shape_for(shape).members
    fields = {_FIELD_OF.get(name, name): value for name, value in given.items()}
    if "VpcSecurityGroupIds" in given:
        groups = given["VpcSecurityGroupIds"]
        fields["VpcSecurityGroups"] = [{"VpcSecurityGroupId": each, "Status": "active"} for each in groups]
    if "EnableLocalWriteForwarding" in given:
        fields["LocalWriteForwardingStatus"] = (
            "enabled" if given["EnableLocalWriteForwarding"] else "disabled"
        )
    if change := given.get("CloudwatchLogsExportConfiguration"):
        logs = {*before.get("EnabledCloudwatchLogsExports", []), *change.get("EnableLogTypes", [])}
        fields["EnabledCloudwatchLogsExports"] = sorted(logs - {*change.get("DisableLogTypes", [])})
    if scaling := given.get(SCALING):
        fields[SCALING] = before.get(SCALING, {}) | scaling
    if "AssociatedRoles" in given:
        fields["AssociatedRoles"] = [each | {"Status": "ACTIVE"} for each in given["AssociatedRoles"]]
    if "Domain" in given:
        domain = {"Domain": given["Domain"], "IAMRoleName": given.get("DomainIAMRoleName")}
        fields["DomainMemberships"] = [] if given["Domain"] in ("", "none") else [domain]
    fields.pop("DBSecurityGroups", None)  # only an empty list gets here, and its field has another type
    return {name: value for name, value in fields.items() if name in members}
