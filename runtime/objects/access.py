"""The location of an object store, and its credentials.

The command line reads the credentials from the user's environment. They are sent only in requests (ObjectAccess in
proto/archive.proto), and a service stores them only in its keyring.
"""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote

from runtime.files.user_files import read_certificates, read_text
from volume.errors import InvalidRequest

MACHINE_ROLE: Final = "machine_role"
"""An option that replaces credentials: each machine obtains those of its instance role from its cloud."""

ARCHIVE_KEY: Final = "archive_key"
"""The option of an encrypted backup that holds the encryption key of its objects, in hex."""

CA_BUNDLE: Final = "ca_bundle"
"""The option of an S3 store that holds the certificates of its private CA, as PEM.
Other machines then need no copy of the file."""

_VARIABLES: Final = {
    "s3": {
        "access_key_id": "AWS_ACCESS_KEY_ID",
        "secret_access_key": "AWS_SECRET_ACCESS_KEY",
        "session_token": "AWS_SESSION_TOKEN",
        "region": "AWS_REGION AWS_DEFAULT_REGION",
        "endpoint": "AWS_ENDPOINT_URL_S3 AWS_ENDPOINT_URL AWS_ENDPOINT",
    },
    "gs": {"service_account_key": "GOOGLE_SERVICE_ACCOUNT_KEY"},
    "az": {
        "account_name": "AZURE_STORAGE_ACCOUNT_NAME AZURE_STORAGE_ACCOUNT",
        "account_key": "AZURE_STORAGE_ACCOUNT_KEY AZURE_STORAGE_KEY",
        "sas_key": "AZURE_STORAGE_SAS_TOKEN",
        "endpoint": "AZURE_STORAGE_ENDPOINT",
    },
}
"""For each scheme: obstore's options, and the environment variables that set them. The first variable that is set wins."""

_NEEDED: Final = {
    "s3": ({"secret_access_key"}, "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
    "gs": ({"service_account_key"}, "GOOGLE_APPLICATION_CREDENTIALS to the file of a service account"),
    "az": ({"account_key", "sas_key"}, "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY"),
}
_PUBLIC: Final = frozenset(("region", "endpoint", "account_name", MACHINE_ROLE, CA_BUNDLE))
_BUCKET_URL: Final = re.compile(r"(s3|gs|az)://[A-Za-z0-9][A-Za-z0-9._-]*(/[^/?#@\s]+)*")


@dataclass(frozen=True, slots=True)
class ObjectStoreAccess:
    """The URL of an object store, with the credentials and options that open it."""

    url: str
    """An absolute path, or SCHEME://BUCKET/PREFIX."""
    keys: Mapping[str, str] = field(default_factory=dict, repr=False)

    @property
    def is_folder(self) -> bool:
        return self.url.startswith("/") and "\0" not in self.url

    def check(self) -> None:
        """Validate the URL and the options. Raises InvalidRequest, which omits a malformed URL
        because it may hold a secret."""
        if not re.fullmatch("([0-9a-f]{64})?", self.keys.get(ARCHIVE_KEY, "")):
            raise InvalidRequest("the key of the backup's objects is malformed")
        if self.is_folder:
            return
        if not _BUCKET_URL.fullmatch(self.url):
            raise InvalidRequest(
                "specify a directory, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH; "
                "keys and a server's address (AWS_ENDPOINT_URL) belong in the environment"
            )
        scheme = self.url[:2]
        any_of, variables = _NEEDED[scheme]
        if not any(self.keys.get(name) for name in (*any_of, MACHINE_ROLE)):
            raise InvalidRequest(
                f"there are no keys for {self.url}: set {variables}, "
                "or SIXFOLD_MACHINE_ROLE=1 to use the machine's role, and repeat the command"
            )
        if self.keys.keys() - {*_VARIABLES[scheme], MACHINE_ROLE, ARCHIVE_KEY, CA_BUNDLE}:
            raise InvalidRequest(f"open {self.url}: an option is unknown")
        endpoint = self.keys.get("endpoint")
        if endpoint is not None and not re.fullmatch(r"https?://[\w.:/\[\]-]+", endpoint, re.ASCII):
            raise InvalidRequest(f"open {self.url}: write the server's address as https://HOST:PORT")

    def without_secrets(self, text: str) -> str:
        for secret in (value for name, value in self.keys.items() if value and name not in _PUBLIC):
            for form in (secret, quote(secret, safe=""), unquote(secret)):
                text = text.replace(form, "***")
        return re.sub(r"\?\S+", "", text)  # the query of a URL may hold a signature


def access_from_environment(typed: str, environment: Mapping[str, str] = os.environ) -> ObjectStoreAccess:
    """Resolve a location that a user has typed, with credentials from the environment. Raises InvalidRequest."""
    scheme, is_url, rest = typed.partition("://")
    scheme = scheme.lower()
    if typed and (scheme == "file" if is_url else not re.match(r"(s3|gs|az):", scheme)):
        return ObjectStoreAccess(os.path.abspath(os.path.expanduser(rest if is_url else typed)))
    keys = {
        option: value
        for option, variables in _VARIABLES.get(scheme, {}).items()
        for variable in reversed(variables.split())
        if (value := environment.get(variable, "").strip())
    }
    if scheme == "gs" and not keys and (file := environment.get("GOOGLE_APPLICATION_CREDENTIALS")):
        try:
            keys["service_account_key"] = os.fsencode(read_text(Path(file))).decode(errors="replace")
        except OSError as error:
            raise InvalidRequest(f"read GOOGLE_APPLICATION_CREDENTIALS: {error.strerror}") from None
    uses_tls = not keys.get("endpoint", "").startswith("http:")
    if scheme == "s3" and uses_tls and (file := environment.get("AWS_CA_BUNDLE")):
        keys[CA_BUNDLE] = read_certificates(file, "AWS_CA_BUNDLE")
    if environment.get("SIXFOLD_MACHINE_ROLE") == "1":
        keys[MACHINE_ROLE] = "1"
    access = ObjectStoreAccess(f"{scheme}://{rest.rstrip('/')}", keys)
    access.check()
    return access
