"""The API server's address, and the settings that AWS's tools need to reach it."""

import re
import shlex

import typer

from clients.reporting import command
from cluster.deployment_spec import DeploymentSpec
from cluster.security.roles import KEY_PREFIX
from runtime import pids
from runtime.aws.fallback import parse_fallback
from runtime.aws.signature import KEY_FILE, REGION, AccessKey
from runtime.data_directory import DataDirectory
from runtime.network.addresses import PORT_MAX, address_at, host_and_port
from sixfold.local.layout import HOST


def parse_api(text: str) -> str:
    """Parse HOST:PORT, a URL, or a port on loopback. Raises typer.BadParameter."""
    found = re.fullmatch(r"(?:http://)?(?:([\w.-]+|\[[\da-f:]+\]):)?(\d{1,5})/?", text.strip().lower())
    if found is None or not 0 < int(found[2]) <= PORT_MAX:
        raise typer.BadParameter(f"{text!r} is not a port or HOST:PORT, such as 0.0.0.0:5457")
    return f"{found[1] or HOST}:{int(found[2])}"


def parse_aws_fallback(text: str) -> str:
    """Parse a URL, or `off`, which yields an empty string. Raises typer.BadParameter."""
    try:
        return "" if text.strip().lower() == "off" else parse_fallback(text)
    except ValueError as error:
        raise typer.BadParameter(f"{error}, or off") from None


def parse_access_key(text: str) -> AccessKey:
    """Parse ID:SECRET. Raises typer.BadParameter, which does not quote the secret."""
    found = re.fullmatch(r"([\w.-]{1,128}):([!-~]{1,128})", text.strip(), re.ASCII)
    if found is None:
        raise typer.BadParameter(
            "an access key is ID:SECRET, such as test:test. The ID has letters, digits and `_.-`, and the"
            " secret has ASCII characters without spaces; each has at most 128"
        )
    if found[1].startswith(KEY_PREFIX):
        raise typer.BadParameter(f"IDs that begin with {KEY_PREFIX} belong to access tokens: choose another")
    return AccessKey(found[1], found[2])


def url_of(address: str) -> str:
    """Return the URL for clients on this machine."""
    host, port = host_and_port(address)
    host = {"0.0.0.0": HOST, "::": "::1"}.get(host, host)
    return f"http://{address_at(host, port)}"


def api_usage_lines(spec: DeploymentSpec, data_dir: DataDirectory) -> list[str]:
    """Return shell lines for using the API, or none if it is not running. The secret stays in its file."""
    lines = []
    for api in spec.of_role("api"):
        if pids.find(data_dir, api.id) is not None:
            lines += [
                f"Web console: {command('console', dir=data_dir.path)}",
                "For Terraform, boto3 and the AWS CLI:",
                f"  export AWS_SHARED_CREDENTIALS_FILE={shlex.quote(str(data_dir.data_dir(api.id) / KEY_FILE))}",
                f"  export AWS_ENDPOINT_URL={shlex.quote(url_of(api.address))} AWS_REGION={REGION} AWS_DEFAULT_REGION={REGION}",
            ]
    return lines
