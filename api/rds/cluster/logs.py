"""The log files of an instance's engine. The instance reads them; a marker is an offset in bytes."""

import re
from typing import Final

from google.protobuf.message import Message

from api.control_client import ControlClient
from api.errors import ApiError, invalid
from api.rds.inventory import read_inventory
from api.rds.protocol.listing import paged
from api.records import Fields
from clients.instance import INSTANCE
from clients.service import Reply
from proto import instance_pb2 as pb
from volume.errors import DeadlineExceeded, InvalidRequest, PeerUnavailable

_LINES: Final = 10_000
_PAGE_SIZES: Final = (1, 2**31 - 1)
"""AWS documents no limits for the MaxRecords of DescribeDBLogFiles."""


async def describe_db_log_files(control: ControlClient, given: Fields) -> Fields:
    found = [
        {"LogFileName": each.name, "Size": each.size_bytes, "LastWritten": round(1000 * each.written_s)}
        for each in (await _ask(control, given, pb.ListLogsRequest(), pb.ListLogsReply)).file
        if given.get("FilenameContains", "") in each.name
        and 1000 * each.written_s >= given.get("FileLastWritten", 0)
        and each.size_bytes > given.get("FileSize", -1)
    ]
    return paged(given, "DescribeDBLogFiles", found, "LogFileName", _PAGE_SIZES)


async def download_db_log_file_portion(control: ControlClient, given: Fields) -> Fields:
    marker, lines = given.get("Marker", ""), given.get("NumberOfLines") or _LINES
    if not re.fullmatch(r"[0-9]{0,18}", marker):
        raise invalid("Marker must be 0, or the Marker of the previous answer")
    if lines < 0:
        raise invalid("NumberOfLines cannot be negative")
    request = pb.ReadLogRequest(
        name=given["LogFileName"], offset=int(marker) if marker else None, lines=lines
    )
    try:
        reply = await _ask(control, given, request, pb.ReadLogReply)
    except InvalidRequest as error:
        raise ApiError("DBLogFileNotFoundFault", f"{error}; DescribeDBLogFiles lists them") from error
    return {
        "LogFileData": reply.text,
        "Marker": str(reply.next_offset),
        "AdditionalDataPending": reply.has_more,
    }


async def _ask(control: ControlClient, given: Fields, request: Message, reply: type[Reply]) -> Reply:
    _, instance = (await read_inventory(control)).instance(given["DBInstanceIdentifier"])
    try:
        return await INSTANCE.ask(control.transport, instance.address, request, reply)
    except (PeerUnavailable, DeadlineExceeded) as error:
        raise ApiError(
            "DBInstanceNotReady", f"{instance.name} is not responding, so its logs are unavailable"
        ) from error
