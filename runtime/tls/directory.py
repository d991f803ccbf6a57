"""A machine's TLS folder, which all of its processes read. A running process notices new files within two seconds.

    authority.crt   the cluster's own authority
    machine.crt     signed by it. A renewed one has the same key, so the two files always fit each other
    machine.key
    policy.json     the Policy; without this file, only plain connections are

Callers know only addresses. So every certificate has the DNS name `sixfold`, and callers check that one.
"""

import argparse
import asyncio
import hashlib
import json
import os
import ssl
import tempfile
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final, Protocol

from runtime.clock import until_tick
from runtime.logs import get_logger
from volume.errors import InvalidRequest

events = get_logger("runtime.tls")

SHARED_NAME: Final = "sixfold"
AUTHORITY_FILE: Final = "authority.crt"
AUTHORITY_KEY_FILE: Final = "authority.key"
CERTIFICATE_FILE: Final = "machine.crt"
KEY_FILE: Final = "machine.key"
POLICY_FILE: Final = "policy.json"
POLICY_FORMAT: Final = 1
LOOK_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class Policy:
    accepts_plain: bool = False
    """True until `sixfold secure`, in a cluster that began without certificates."""
    removed: tuple[str, ...] = ()
    """The names of machines whose certificates do not count any more."""
    hosts: tuple[str, ...] = ()
    """Where clients reach the cluster's endpoints. Each engine's certificate names them all."""

    def refusal(self, name: str | None) -> str:
        """Why the peer with this certificate is refused; empty if it is not. None stands for a plain connection."""
        if name is None:
            return (
                "" if self.accepts_plain else "this cluster accepts only TLS: show a certificate or a token"
            )
        return f"the machine {name} was removed from the cluster" if name in self.removed else ""


class ClientTls(Protocol):
    """What the opener of a connection needs."""

    @property
    def policy(self) -> Policy: ...

    async def client_context(self, address: str) -> ssl.SSLContext: ...

    def watch(self, connection: asyncio.Transport, name: str | None) -> None:
        """End this connection when the policy refuses its peer."""
        ...


class Tls:
    def __init__(self, folder: Path) -> None:
        self.folder: Final = folder
        self.authority: Final = (folder / AUTHORITY_FILE).read_text()
        self.policy = Policy()
        self._contexts: dict[tuple[bool, ssl.VerifyMode], ssl.SSLContext] = {}
        self._seen: list[tuple[int, int] | None] = []
        self._problem = ""
        self._watched: dict[asyncio.Transport, str | None] = {}
        self._looks_in: asyncio.AbstractEventLoop | None = None
        self._read()

    @classmethod
    def load(cls, folder: Path) -> "Tls":
        """Raises InvalidRequest."""
        try:
            return cls(folder)
        except (OSError, ValueError) as error:
            raise InvalidRequest(
                f"read the certificates in {folder}: {error}; `sixfold join` or `sixfold certificate` makes them"
            ) from None

    async def client_context(self, address: str) -> ssl.SSLContext:
        self.refresh()
        return self._context(False, ssl.CERT_REQUIRED)

    def server_context(self, admits_unauthenticated: bool) -> ssl.SSLContext:
        return self._context(True, ssl.CERT_OPTIONAL if admits_unauthenticated else ssl.CERT_REQUIRED)

    def web_context(self) -> ssl.SSLContext:
        """For HTTPS: it asks for no certificate."""
        self.refresh()
        return self._context(True, ssl.CERT_NONE)

    def refresh(self) -> None:
        """Read the files again if they have changed. While they are damaged, what was read before stays in use."""
        try:
            self._read()
            self._problem = ""
        except (OSError, ValueError) as error:
            if self._problem != str(error):
                self._problem = str(error)
                events.warning("tls.not_read", folder=str(self.folder), reason=self._problem)

    def _read(self) -> None:
        seen = [_version_of(self.folder / each) for each in (CERTIFICATE_FILE, KEY_FILE, POLICY_FILE)]
        if seen == self._seen:
            return
        policy = read_policy(self.folder)
        # A lost file must not admit the removed machines again.
        self.policy = policy if seen[-1] else replace(policy, removed=self.policy.removed)
        uses = [(False, ssl.CERT_REQUIRED), *((True, mode) for mode in ssl.VerifyMode)]
        self._contexts = {each: self._new_context(*each) for each in uses}
        self._seen = (
            seen  # last: after a passing error, such as too many open files, the next call reads again
        )

    def _context(self, is_server: bool, mode: ssl.VerifyMode) -> ssl.SSLContext:
        return self._contexts[is_server, mode]

    def _new_context(self, is_server: bool, mode: ssl.VerifyMode) -> ssl.SSLContext:
        context = new_context(self.authority, is_server=is_server)
        context.verify_mode = mode
        if is_server and mode != ssl.CERT_NONE:
            context.set_alpn_protocols(["h2"])  # gRPC clients insist on it
        context.load_cert_chain(self.folder / CERTIFICATE_FILE, self.folder / KEY_FILE)
        return context

    def watch(self, connection: asyncio.Transport, name: str | None) -> None:
        self._watched[connection] = name
        if self._looks_in is not asyncio.get_running_loop():
            self._look_later()

    def plain_callers(self, port: int) -> list[str]:
        """The hosts that have a connection without TLS to this port of ours."""
        plain = [each for each, name in self._watched.items() if name is None and not each.is_closing()]
        plain = [each for each in plain if (own := each.get_extra_info("sockname")) and own[1] == port]
        return sorted({peer[0] for each in plain if (peer := each.get_extra_info("peername"))})

    def _look_later(self) -> None:
        self._looks_in = asyncio.get_running_loop()
        self._looks_in.call_later(until_tick(LOOK_S), self._look)

    def _look(self) -> None:
        self.refresh()
        self._watched = {each: name for each, name in self._watched.items() if not each.is_closing()}
        for connection, name in self._watched.items():
            if self.policy.refusal(name):
                connection.abort()
        self._looks_in = None
        if self._watched:
            self._look_later()


def new_context(authority: str | None, *, is_server: bool = False) -> ssl.SSLContext:
    """It trusts only this authority. With None, a client checks nothing."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_ecdh_curve("prime256v1")  # a handshake takes 3 ms of CPU, and 10 ms if OpenSSL 3.0 chooses
    context.hostname_checks_common_name = False
    if is_server:
        context.num_tickets = 0  # so each connection shows its certificate
    if authority is None:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    else:
        context.load_verify_locations(cadata=authority)
    return context


def ca_hash(certificate: str) -> str:
    """The second half of every token. Raises ValueError if the text is no certificate."""
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate)).hexdigest()


def write_identity(folder: Path, authority: str, certificate: str, key: str) -> None:
    """machine.crt comes last: a folder that has it is complete."""
    for name, text in ((AUTHORITY_FILE, authority), (KEY_FILE, key), (CERTIFICATE_FILE, certificate)):
        write_whole(folder / name, text)


def read_policy(folder: Path) -> Policy:
    """Raises ValueError if the file is damaged."""
    try:
        stored = json.loads((folder / POLICY_FILE).read_bytes())
        if stored["format"] != POLICY_FORMAT:
            raise ValueError(
                f"{POLICY_FILE} has format {stored['format']}, this release knows {POLICY_FORMAT}"
            )
        return Policy(
            stored["accepts_plain"] is True, tuple(stored["removed"]), tuple(stored.get("hosts", ()))
        )
    except FileNotFoundError:
        return Policy()
    except (KeyError, TypeError) as error:
        raise ValueError(f"{POLICY_FILE} is damaged: {error!r}") from None


def write_policy(folder: Path, policy: Policy) -> None:
    """It writes nothing if the file says so already."""
    path, text = folder / POLICY_FILE, json.dumps({"format": POLICY_FORMAT, **asdict(policy)})
    if not path.exists() or path.read_bytes() != text.encode():
        write_whole(path, text)


def write_whole(path: Path, text: str) -> None:
    """Replace a file that only its owner may read. Several processes may do so at once."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile("w", dir=path.parent, prefix=".new-", delete=False) as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    os.replace(file.name, path)


def _version_of(path: Path) -> tuple[int, int] | None:
    try:
        found = path.stat()
    except FileNotFoundError:
        return None
    return found.st_ino, found.st_mtime_ns


def add_tls_option(parser: argparse.ArgumentParser) -> None:
    """The option's value is a Tls, or None."""
    parser.add_argument(
        "--tls", type=_tls_argument, metavar="DIR", help="speak TLS, with the certificates in this folder"
    )


def _tls_argument(text: str) -> Tls:
    try:
        return Tls.load(Path(text).absolute())
    except InvalidRequest as error:
        raise argparse.ArgumentTypeError(str(error)) from None
