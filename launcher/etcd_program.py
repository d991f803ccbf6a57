"""Finds the etcd program of a machine, and checks that its version fits the etcd cluster.

An etcd cluster has the minor version of its oldest member, and is never downgraded. A member must run that
minor version or the next one. Upgrades are not automatic: the operator chooses a newer program with the link
`etcd-program`.
"""

import asyncio
import http.client
import json
import platform
import re
import shutil
import ssl
import subprocess
import sys
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from launcher.etcd_files import EtcdFiles, LocalEtcdMember
from runtime import programs
from runtime.network.addresses import host_and_port
from volume.errors import InvalidRequest
from volume.typed_json import MALFORMED

MINORS: Final = range(4, 8)
"""The supported versions are 3.4 to 3.7."""

_SUPPORTED: Final = f"etcd 3.{MINORS[0]} to 3.{MINORS[-1]}"
_VERSION_S: Final = 30.0
_REQUEST_TIMEOUT_S: Final = 2.0


class EtcdProgram(NamedTuple):
    """An etcd executable of version 3.MINOR."""

    path: Path
    minor: int

    @property
    def environment(self) -> dict[str, str]:
        """etcd's whole environment.

        Inherited ETCD_* variables would be options, and a proxy would intercept peers.
        """
        # etcd has announced the removal of this option. An unknown variable is ignored, but an unknown flag is fatal.
        variables = {"ETCD_SNAPSHOT_COUNT": "1000"}
        if self.minor == 4 and platform.machine() == "aarch64":
            variables["ETCD_UNSUPPORTED_ARCH"] = "arm64"
        return variables

    @property
    def any_peer_address_flag(self) -> str:
        """The flag that lets a peer connect from any of its host's addresses."""
        return f"--{'experimental-' if self.minor < 6 else ''}peer-skip-client-san-verification"


async def find_etcd_programs(folder: EtcdFiles | None = None) -> list[EtcdProgram]:
    """Return only the operator's choice, or else the default programs, best first. Raises InvalidRequest."""
    if folder is not None and (folder.program.is_symlink() or folder.program.exists()):
        return [await inspect_program(folder.program)]
    found, problems = [], []
    for path in await _default_paths():
        try:
            found.append(await inspect_program(path))
        except InvalidRequest as error:
            problems.append(str(error))
    if not found:
        why = "its download failed" if _can_download() else f"conda-forge has none for {platform.machine()}"
        raise InvalidRequest(
            "; ".join(problems)
            or f"etcd is not in PATH, and {why}: install {_SUPPORTED}"
            " on this machine, such as the package etcd-server of Debian or Ubuntu"
        )
    return found


def _can_download() -> bool:
    return platform.machine() == "x86_64"  # conda-forge has no other build


async def _default_paths() -> list[Path]:
    folder = programs.ETCD.installed
    if not programs.ETCD.is_in(folder) and _can_download():
        words = ["-P", programs.__file__, "--engine", "etcd", str(folder)]
        await (await asyncio.create_subprocess_exec(sys.executable, *words)).wait()
    fetched = [folder / "bin" / "etcd"] if programs.ETCD.is_in(folder) else []
    return [*fetched, *([Path(found)] if (found := shutil.which("etcd")) else [])]


async def inspect_program(path: Path) -> EtcdProgram:
    """Ask the program for its version. Raises InvalidRequest unless that is a supported one."""
    try:
        printed = await asyncio.to_thread(_printed_version, path)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise InvalidRequest(f"cannot run {path}: {error}. Install {_SUPPORTED}") from None
    found = re.search(r"etcd Version: (3\.(\d+)\S*|\S+)", printed)
    if found is None or int(found[2] or 0) not in MINORS:
        raise InvalidRequest(f"{path} is {f'etcd {found[1]}' if found else 'not etcd'}: install {_SUPPORTED}")
    return EtcdProgram(path, int(found[2]))


def _printed_version(path: Path) -> str:
    environment = EtcdProgram(path, MINORS[0]).environment  # on arm64, etcd 3.4 prints nothing without it
    done = subprocess.run([path, "--version"], env=environment, capture_output=True, timeout=_VERSION_S)
    return done.stdout.decode(errors="replace")


def choose_program(found: Sequence[EtcdProgram], cluster_minor: int | None, link: Path) -> EtcdProgram:
    """Return the first program that fits the cluster's version; None means a new cluster.

    Raises InvalidRequest.
    """
    for each in found:
        if cluster_minor is None or each.minor in (cluster_minor, cluster_minor + 1):
            return each
    assert cluster_minor is not None
    why = (
        "etcd cannot be downgraded" if found[0].minor < cluster_minor else "an upgrade cannot skip a version"
    )
    raise InvalidRequest(
        f"{found[0].path} is etcd 3.{found[0].minor}, but the etcd cluster has version 3.{cluster_minor}, and {why}."
        f" Install etcd 3.{cluster_minor} or 3.{cluster_minor + 1}, and make {link} a link to it"
    )


async def ask_cluster_minor(
    folder: EtcdFiles, etcd_member: LocalEtcdMember, urls: Sequence[str]
) -> int | None:
    """The etcd cluster's minor version, from the peer ports of these members. None if none of them knows it."""
    context = ssl.create_default_context(cadata=etcd_member.authority)
    context.check_hostname = False  # only members have a certificate of this CA
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(folder.tls_file("cert"), folder.tls_file("key"))
    reported = await asyncio.gather(*(asyncio.to_thread(_ask_member, url, context) for url in urls))
    return max((each for each in reported if each in MINORS), default=None)


def _ask_member(url: str, context: ssl.SSLContext) -> int:
    """Return the cluster's minor version, or 0 if the member is unreachable or no version is agreed yet."""
    host, port = host_and_port(url.removeprefix("https://"))
    try:
        with closing(
            http.client.HTTPSConnection(host, port, timeout=_REQUEST_TIMEOUT_S, context=context)
        ) as member:
            member.request("GET", "/version")
            return int(json.loads(member.getresponse().read(1024))["etcdcluster"].split(".")[1])
    except (OSError, http.client.HTTPException, IndexError, *MALFORMED):
        return 0
