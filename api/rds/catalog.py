"""The catalog of engines, instance classes and certificates, which Terraform's data sources and modules
query.
"""

from typing import Final

from api.arns import new_arn
from api.control_client import ControlClient
from api.current_request import REQUEST_REGION
from api.errors import ApiError
from api.rds.descriptions import CERTIFICATE, license_of, zones_of
from api.rds.engines import ENGINES, engine_named, engine_version, family_of
from api.rds.listing import filtered, paged
from api.records import Fields
from cluster.engine import EngineName

_CLASSES: Final = (
    *("db.serverless", "db.t3.medium", "db.t4g.medium", "db.t4g.large"),
    *(f"db.{kind}.{size}" for kind in ("r6g", "r7g") for size in ("large", "xlarge", "2xlarge")),
)
_VERSION_FILTERS: Final = {
    "db-parameter-group-family": "DBParameterGroupFamily",
    "engine": "Engine",
    "engine-mode": "EngineMode",
    "engine-version": "EngineVersion",
    "status": "Status",
}


def _version(engine: EngineName) -> Fields:
    return {
        "Engine": ENGINES[engine],
        "EngineVersion": engine_version(engine),
        "MajorEngineVersion": engine_version(engine),
        "DBParameterGroupFamily": family_of(engine),
        "DBEngineDescription": f"{engine.label} on Sixfold",
        "DBEngineVersionDescription": f"{engine.label} {engine_version(engine)}",
        "EngineMode": "provisioned",
        "Status": "available",
        "SupportedCACertificateIdentifiers": [CERTIFICATE["CAIdentifier"]],
        "SupportedEngineModes": ["provisioned"],
        "SupportsGlobalDatabases": True,
        "SupportsReadReplica": False,
        "ValidUpgradeTarget": [],
    }


def _asked_for(given: Fields, items: list[Fields], *names: str) -> list[Fields]:
    return [each for each in items if all(given.get(name) in (None, "", each[name]) for name in names)]


async def describe_db_engine_versions(control: ControlClient, given: Fields) -> Fields:
    versions = filtered(given, map(_version, EngineName), _VERSION_FILTERS)
    found = _asked_for(given, versions, "Engine", "EngineVersion", "DBParameterGroupFamily")
    return paged(given, "DBEngineVersions", found, "Engine")


async def describe_db_major_engine_versions(control: ControlClient, given: Fields) -> Fields:
    found = _asked_for(given, [*map(_version, EngineName)], "Engine", "MajorEngineVersion")
    return paged(given, "DBMajorEngineVersions", found, "Engine")


async def describe_orderable_db_instance_options(control: ControlClient, given: Fields) -> Fields:
    engine = engine_named(given["Engine"])
    common = _version(engine) | {
        "AvailabilityZones": [{"Name": zone} for zone in zones_of(REQUEST_REGION.get())],
        "LicenseModel": license_of(engine),
        "StorageType": "aurora",
        "SupportedNetworkTypes": ["IPV4"],
        "SupportsClusters": True,
        "SupportsIAMDatabaseAuthentication": engine is EngineName.POSTGRES,
        "Vpc": True,
    }
    options = [common | {"DBInstanceClass": each} for each in _CLASSES]
    found = _asked_for(given, options, "EngineVersion", "DBInstanceClass", "LicenseModel")
    return paged(given, "OrderableDBInstanceOptions", found, "DBInstanceClass")


async def describe_certificates(control: ControlClient, given: Fields) -> Fields:
    name = str(CERTIFICATE["CAIdentifier"])
    if given.get("CertificateIdentifier", name) != name:
        raise ApiError("CertificateNotFound", f"the only certificate is {name}")
    certificate = {
        "CertificateIdentifier": name,
        "CertificateArn": new_arn("cert", name),
        "CertificateType": "CA",
        "CustomerOverride": False,
        "ValidFrom": 0,
        "ValidTill": CERTIFICATE["ValidTill"],
    }
    return {"Certificates": [certificate], "DefaultCertificateForNewLaunches": name}


async def describe_engine_default_parameters(control: ControlClient, given: Fields) -> Fields:
    """Return no parameters, because the engine shows its defaults in SQL."""
    engine_named(given["DBParameterGroupFamily"])
    return {"EngineDefaults": {"DBParameterGroupFamily": given["DBParameterGroupFamily"], "Parameters": []}}


describe_engine_default_cluster_parameters = describe_engine_default_parameters


async def describe_pending_maintenance_actions(control: ControlClient, given: Fields) -> Fields:
    return {"PendingMaintenanceActions": []}


async def describe_account_attributes(control: ControlClient, given: Fields) -> Fields:
    return {"AccountQuotas": []}
