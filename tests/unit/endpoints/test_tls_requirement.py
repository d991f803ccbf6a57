"""A relay forwards no login without TLS, however its bytes are split."""

import pytest

from cluster.engine import EngineName
from endpoints.cancel_routing import StartupParser
from endpoints.gateway.mysql.handshake import TLS
from endpoints.gateway.postgres.messages import ASKS_FOR_GSS, ASKS_FOR_TLS, OPENING
from endpoints.tls_requirement import TlsRequirement

HANDSHAKE = b"\x16\x03\x01" + bytes(20)
STARTUP = OPENING.pack(20, 3 << 16) + b"user\0secret\0"
SSL, GSS = OPENING.pack(8, ASKS_FOR_TLS), OPENING.pack(8, ASKS_FOR_GSS)


def mysql_packet(flags, rest=b""):
    payload = flags.to_bytes(4, "little") + bytes(28) + rest
    return len(payload).to_bytes(3, "little") + b"\1" + payload


@pytest.mark.parametrize("step", [1, 5, 1000])
@pytest.mark.parametrize(
    ("engine", "sent", "is_admitted"),
    [
        (EngineName.POSTGRES, SSL + HANDSHAKE, True),
        (EngineName.POSTGRES, GSS + SSL + HANDSHAKE, True),
        (EngineName.POSTGRES, HANDSHAKE, True),
        (EngineName.POSTGRES, STARTUP, False),
        (EngineName.POSTGRES, SSL + STARTUP, False),
        (EngineName.MYSQL, mysql_packet(TLS) + HANDSHAKE, True),
        (EngineName.MYSQL, mysql_packet(0, b"secret\0"), False),
        (EngineName.MYSQL, mysql_packet(0, b"secret".ljust(0x116 - 32)), False),
    ],
)
def test_only_a_client_with_tls_reaches_the_engine(engine, sent, is_admitted, step):
    parser, requirement, forwarded = StartupParser(), TlsRequirement(engine), b""
    for at in range(0, len(sent), step):
        data = sent[at : at + step]
        forwarded += requirement.receive(data if parser.is_over else parser.receive(data))
    assert (forwarded == sent, not requirement.refusal) == (is_admitted, is_admitted)
    assert b"secret" not in forwarded
