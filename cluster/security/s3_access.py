"""The S3 server, the keys and the locations that a cluster's extension `aws_s3` may use. Pure."""

import re
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final
from urllib.parse import unquote

from volume.errors import InvalidRequest, NotAllowed

ALL_BUCKETS: Final = "all"

_BUCKET: Final = re.compile(r"[a-z0-9][a-z0-9._-]{1,61}[a-z0-9]")
_NO_BUCKETS: Final = ("minio", "moto-api")
"""MinIO and moto serve their administration below these paths."""
_ENDPOINT: Final = re.compile(
    r"https?://(\w[\w.-]{0,252}|\[[\da-f:]{2,39}\])(:\d{1,5})?(/[\w-]{1,63}){0,8}", re.ASCII
)
_KEY_BYTES_MAX: Final = 1024
_LOCATIONS_MAX: Final = 32
_CA_BYTES_MAX: Final = 16384


class Direction(StrEnum):
    """The direction of a transfer."""

    IMPORT = "import"
    EXPORT = "export"

    @property
    def feature(self) -> str:
        """The FeatureName of its role in the RDS API."""
        return f"s3{self.title()}"


@dataclass(frozen=True, slots=True)
class S3Access:
    """What `aws_s3` may do. A location is ALL_BUCKETS, s3://BUCKET, or a directory or an object in a bucket."""

    import_from: tuple[str, ...] = ()
    export_to: tuple[str, ...] = ()
    endpoint: str = ""
    """The server's URL; empty for the fallback of the writer's machine."""
    region: str = ""
    access_key: str = field(default="", repr=False)
    secret: str = field(default="", repr=False)
    token: str = field(default="", repr=False)
    ca_bundle: str = field(default="", repr=False)
    missing_roles: tuple[str, ...] = ()
    """The features for which a cluster of the RDS API has no role. The control plane derives this and `backups`."""
    backups: tuple[str, ...] = ()
    """The locations of the deployment's backups. They are refused on every server, because one has many names."""

    @property
    def options(self) -> dict[str, str]:
        """The options of the object store (runtime/objects/access.py)."""
        found = {
            "endpoint": self.endpoint,
            "region": self.region,
            "access_key_id": self.access_key,
            "secret_access_key": self.secret,
            "session_token": self.token,
            "ca_bundle": self.ca_bundle,
        }
        return {name: value for name, value in found.items() if value}

    def public(self) -> "S3Access":
        return S3Access(
            self.import_from, self.export_to, self.endpoint, self.region, missing_roles=self.missing_roles
        )

    def check(self, direction: Direction, bucket: str, key: str, *, has_keys: bool = False) -> None:
        """Raise NotAllowed or InvalidRequest. As on Aurora, a caller that `has_keys` needs no role."""
        _check_names(bucket, key)
        url = f"s3://{bucket}/{key}"
        if direction.feature in self.missing_roles and not has_keys:
            raise NotAllowed(
                f"this cluster has no role with the feature {direction.feature}: add one with AddRoleToDBCluster"
            )
        allowed = self.import_from if direction is Direction.IMPORT else self.export_to
        if not any(each == ALL_BUCKETS or _contains(each, url) for each in allowed):
            raise NotAllowed(
                f"this cluster may not {direction} {url}: an administrator can allow that with"
                " `sixfold extensions s3`"
            )
        if any(_contains(_folded(each), _folded(url)) for each in self.backups):
            raise NotAllowed(f"{url} is inside a backup: choose another location")


NO_S3_ACCESS: Final = S3Access()
AT_FALLBACK: Final = S3Access((ALL_BUCKETS,), (ALL_BUCKETS,), access_key="test", secret="test")
"""The default. An emulator accepts any keys."""


def validated(given: S3Access) -> S3Access:
    """Return what to store for an administrator's request. Raises InvalidRequest, which quotes no secret."""
    import_from, export_to = (tuple(map(_location, each)) for each in (given.import_from, given.export_to))
    if not (import_from or export_to):
        return NO_S3_ACCESS
    if len(import_from + export_to) > _LOCATIONS_MAX:
        raise InvalidRequest(f"a cluster has at most {_LOCATIONS_MAX} locations in S3")
    if not given.endpoint:
        given = AT_FALLBACK
    elif not _ENDPOINT.fullmatch(given.endpoint):
        raise InvalidRequest("write the S3 server's address as https://HOST:PORT")
    if not re.fullmatch(r"[A-Za-z0-9_-]{0,63}", given.region):
        raise InvalidRequest("the region must be a name such as us-west-2")
    if len(given.ca_bundle) > _CA_BYTES_MAX:
        raise InvalidRequest("AWS_CA_BUNDLE is too large: name a file with only the CA of the S3 server")
    check_keys(given)
    return replace(given, import_from=import_from, export_to=export_to, missing_roles=(), backups=())


def check_keys(access: S3Access) -> None:
    """Raise InvalidRequest unless both keys are there. Without them, a client would ask a metadata service."""
    if not (access.access_key and access.secret):
        raise InvalidRequest("S3 needs both an access key and a secret key")
    for each in (access.access_key, access.secret, access.token):
        check_header("a key or a session token", each)


def check_header(what: str, value: str) -> None:
    if not re.fullmatch(r"[ -~]{0,8192}", value):
        raise InvalidRequest(f"{what} is too long, or has other characters than printable ASCII")


def _location(text: str) -> str:
    if text == ALL_BUCKETS:
        return text
    if not text.startswith("s3://") or "*" in text:
        raise InvalidRequest(f"write a location as s3://BUCKET, s3://BUCKET/DIRECTORY or {ALL_BUCKETS}")
    bucket, has_key, key = (url := text.removesuffix("/")).removeprefix("s3://").partition("/")
    _check_names(bucket, key if has_key else "any")
    return url


def _check_names(bucket: str, key: str) -> None:
    """Refuse the names that a client, a proxy or a server could resolve to another place."""
    if not _BUCKET.fullmatch(bucket):
        raise InvalidRequest("a bucket's name has 3 to 63 lower-case letters, digits, dots and hyphens")
    if bucket in _NO_BUCKETS:
        raise InvalidRequest(f"S3 servers reserve the name {bucket}: choose another bucket")
    is_unsafe = {"", ".", ".."} & {each.strip() for each in _folded(key).split("/")}
    if is_unsafe or re.search(r"[\x00-\x1f\x7f]", key) or len(key.encode()) > _KEY_BYTES_MAX:
        raise InvalidRequest(
            f"a file path has at most {_KEY_BYTES_MAX} bytes, no control character, and no part that is empty,"
            " `.` or `..`"
        )


def _folded(path: str) -> str:
    """Return the path as the most lenient server would read it."""
    return unquote(path).replace("\\", "/").casefold()


def _contains(location: str, url: str) -> bool:
    return f"{url}/".startswith(f"{location}/")
