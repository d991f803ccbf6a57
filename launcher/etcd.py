"""The process `etcd` of a machine: finds etcd, asks the leader for its membership, and runs etcd as its child.

With data of its own it starts etcd without waiting for an answer: no control plane leads before etcd runs.
"""

import argparse
import asyncio
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from clients.services import ETCD_MEMBERSHIP
from launcher.command_lines import argument_parser
from launcher.etcd_files import OPERATIONS_MAX, REQUEST_BYTES_MAX, EtcdFiles, LocalEtcdMember
from launcher.etcd_program import MINORS, EtcdProgram, ask_cluster_minor, choose_program, find_etcd_programs
from proto import etcd_members_pb2 as pb
from runtime import lifecycle, logs
from runtime.loops import ErrorLog
from runtime.network.addresses import address_at, host_and_port
from runtime.rpc.leader_discovery import control_argument
from runtime.rpc.socket_transport import SocketTransport
from runtime.system import linux
from runtime.tls import certificates
from runtime.tls.directory import Tls
from volume.errors import VolumeError

log = logs.get_logger("etcd")

_RETRY_S: Final = 0.5
_STOP_S: Final = 3.0
_VERSION_EVERY_S: Final = 5.0

_OPTIONS: Final = (
    "--pre-vote",  # otherwise a member that reconnects deposes the leader
    "--heartbeat-interval=100",
    "--election-timeout=500",  # an election must fit into a control plane's lease
    f"--max-txn-ops={OPERATIONS_MAX}",
    f"--max-request-bytes={REQUEST_BYTES_MAX}",
    "--client-cert-auth",
    "--peer-client-cert-auth",
    "--enable-grpc-gateway=false",
    "--logger=zap",
    "--log-level=error",
)


async def start_etcd(
    program: EtcdProgram, folder: EtcdFiles, etcd_member: LocalEtcdMember
) -> asyncio.subprocess.Process:
    words = [
        *_OPTIONS,
        program.any_peer_address_flag,
        f"--name={etcd_member.name}",
        f"--data-dir={folder.data}",
    ]
    for option, file in folder.write_tls_files(etcd_member).items():
        words += [f"--{option}-file={file}", f"--peer-{option}-file={file}"]
    members = [
        f"{etcd_member.name}={etcd_member.url}",
        *(f"other{at}={url}" for at, url in enumerate(etcd_member.other_urls)),
    ]
    words += [
        f"--client-cert-allowed-hostname={etcd_member.name}",  # only the control plane of this machine
        f"--listen-client-urls=https://{await _resolve(etcd_member.address)}",
        f"--advertise-client-urls=https://{etcd_member.address}",
        f"--listen-peer-urls=https://{await _resolve(etcd_member.url.removeprefix('https://'))}",
        f"--initial-advertise-peer-urls={etcd_member.url}",
        f"--initial-cluster={','.join(members)}",
        f"--initial-cluster-state={'new' if etcd_member.founds else 'existing'}",
    ]
    with suppress(FileNotFoundError):
        folder.alone.unlink()  # first, so that a later start does not discard the members added since
        words.append("--force-new-cluster")
    return await asyncio.create_subprocess_exec(
        program.path, *words, env=program.environment, preexec_fn=linux.exit_with_parent
    )


async def _cluster_minor(folder: EtcdFiles, etcd_member: LocalEtcdMember) -> int | None:
    """Return the etcd cluster's minor version before this member starts; None if any will do."""
    if (recorded := folder.cluster_minor()) is not None:
        return recorded
    folder.write_tls_files(etcd_member)
    if (reply := await ask_cluster_minor(folder, etcd_member, etcd_member.other_urls)) is not None:
        return reply
    # An older release has written the data, usually with 3.4. The operator's program must not skip a version.
    return MINORS[0] if folder.has_data() and folder.program.exists() else None


async def _record_cluster_minor(
    folder: EtcdFiles, etcd_member: LocalEtcdMember, program: EtcdProgram
) -> None:
    """Record the etcd cluster's version until it reaches this member's.

    It rises when the last member is upgraded.
    """
    pause_s = _RETRY_S
    while folder.cluster_minor() != program.minor:
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, _VERSION_EVERY_S)
        with suppress(OSError):  # the disk may be full; the next round tries again
            if (reply := await ask_cluster_minor(folder, etcd_member, [etcd_member.url])) is not None:
                folder.save_cluster_minor(reply)


async def _resolve(address: str) -> str:
    """Resolve the address, because etcd cannot listen at a DNS name."""
    host, port = host_and_port(address)
    found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return address_at(str(found[0][4][0]), port)


async def _request_membership(tls: Tls, control: str, number: int | None) -> LocalEtcdMember:
    key, errors = certificates.make_key(), ErrorLog("seat.not_yet", VolumeError, level="info")
    request = pb.GetMemberRequest(certificate_request=certificates.make_request(key), number=number)
    transport = SocketTransport(tls)
    try:
        while True:
            with errors:
                it = await ETCD_MEMBERSHIP.ask(transport, control, request, pb.GetMemberReply)
                break
            await asyncio.sleep(_RETRY_S)
    finally:
        await transport.close()
    others = tuple(it.other_urls)
    return LocalEtcdMember(
        it.number, it.name, it.address, it.url, others, it.founds, it.certificate, it.authority, key
    )


async def _terminate(etcd: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError):
        etcd.terminate()
        try:
            async with asyncio.timeout(_STOP_S):
                await etcd.wait()
        except TimeoutError:
            etcd.kill()
    await etcd.wait()


async def run_member(folder: EtcdFiles, tls: Tls, control: str) -> None:
    """Run this machine's etcd member until it exits or is replaced. Cancellation stops etcd."""
    found, etcd_member = await find_etcd_programs(folder), folder.etcd_member()
    if etcd_member is None or not folder.has_data():
        etcd_member = await _request_membership(tls, control, None)
        folder.delete_data()
        if not etcd_member.founds:
            folder.mark_authoritative()
        folder.save(etcd_member)
    program = choose_program(found, await _cluster_minor(folder, etcd_member), folder.program)
    if etcd_member.founds and not folder.has_data():
        folder.save_cluster_minor(program.minor)
    etcd = await start_etcd(program, folder, etcd_member)
    log.info("etcd.started", pid=etcd.pid, seat=etcd_member.number, version=f"3.{program.minor}")

    async def until_outdated(number: int) -> None:
        if (await _request_membership(tls, control, number)).number == number:
            await asyncio.Future()

    waits = [asyncio.create_task(until_outdated(etcd_member.number)), asyncio.create_task(etcd.wait())]
    recording = asyncio.create_task(_record_cluster_minor(folder, etcd_member, program))
    try:
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.wait(waits[:1], timeout=_STOP_S)  # the others may have removed this member
        is_outdated = waits[0].done()
    finally:
        for task in (*waits, recording):
            task.cancel()
        await _terminate(etcd)
    if is_outdated:
        waits[0].result()
        log.warning("etcd.data_outdated", seat=etcd_member.number)
        folder.forget_member()
    else:
        log.warning("etcd.ended", status=etcd.returncode)


async def _serve(args: argparse.Namespace, stopping: asyncio.Event) -> int:
    holding = asyncio.create_task(run_member(EtcdFiles(args.dir.parent), Tls.load(args.tls), args.control))
    await asyncio.wait([holding, asyncio.create_task(stopping.wait())], return_when=asyncio.FIRST_COMPLETED)
    holding.cancel()
    with suppress(asyncio.CancelledError):
        await holding
    return 0 if stopping.is_set() else 1


def main() -> int:
    parser = argument_parser("launcher.etcd", __doc__)
    parser.add_argument("--control", required=True, type=control_argument, metavar="HOST:PORT,...")
    parser.add_argument("--tls", required=True, type=Path, metavar="DIR", help="the machine's certificate")
    args = parser.parse_args()
    logs.configure(args.dir / "log" / f"{args.id}.log")
    try:
        return lifecycle.run(lambda stopping: _serve(args, stopping))
    except (OSError, VolumeError) as error:
        print(f"etcd: {error}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main())
