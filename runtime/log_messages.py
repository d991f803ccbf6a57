"""The two messages of every commit: ordinary log, and its acknowledgement.

These functions come from _log_messages.c if the installation had a compiler. Otherwise they come from
plain_log_messages.py, which also describes them.
"""

from contextlib import suppress
from typing import TYPE_CHECKING

import google_crc32c

from runtime.plain_log_messages import encode_ack, encode_log, read_ack, read_log
from volume.frame import BODY_BYTES_MAX, FrameHeader

__all__ = ["encode_ack", "encode_log", "read_ack", "read_log"]

if not TYPE_CHECKING:
    with suppress(ImportError):
        from runtime._log_messages import bind

        bind(FrameHeader, google_crc32c.extend, BODY_BYTES_MAX)
        from runtime._log_messages import encode_ack, encode_log, read_ack, read_log
