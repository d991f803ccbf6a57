"""The codec against botocore's own client code."""

import random
from base64 import b64encode
from datetime import UTC, datetime
from urllib.parse import urlencode

import pytest
from botocore.parsers import create_parser
from botocore.serialize import create_serializer

from api.errors import ApiError
from api.protocols.query import FORM_BYTES_MAX, error_xml
from api.rds.protocol.listing import paged
from api.rds.protocol.model import CODEC, fields_to_store

SCALARS = {
    "string": ("plain", "", "<a href='x'>&amp; \"ü\" 漢\r\n", " a=b&c.1 +%20 "),
    "boolean": (True, False),
    "integer": (0, -7, 2**31 - 1),
    "long": (0, 2**62),
    "double": (0.5, 1e20),
    "float": (0.5,),
    "timestamp": (datetime(2026, 1, 31, 12, 0, 0, 250_000, UTC),),
    "blob": (b"\x00\xff",),
}


def example(shape, rng, depth=0):
    """Return an example value. It is never an empty structure, which a form cannot encode."""
    if shape.type_name == "structure":
        names = [
            name for name in shape.members if name in shape.required_members or rng.random() < 0.7**depth
        ]
        return {
            name: example(shape.members[name], rng, depth + 1) for name in names or list(shape.members)[:1]
        }
    if shape.type_name == "list":
        return [
            example(shape.member, rng, depth + 1)
            for _ in range(rng.choice((0, 1, 2, 11 if depth < 2 else 1)))
        ]
    if shape.type_name == "map":
        return {f"key {number}": example(shape.value, rng, depth + 1) for number in range(rng.choice((1, 2)))}
    return rng.choice(SCALARS[shape.type_name])


def ours(value):
    match value:
        case dict():
            return {name: ours(each) for name, each in value.items()}
        case list():
            return [ours(each) for each in value]
        case datetime():
            return value.timestamp()
        case bytes():
            return b64encode(value).decode()
    return value


def parsed(body, shape, status=200):
    found = create_parser("query").parse({"body": body, "headers": {}, "status_code": status}, shape)
    del found["ResponseMetadata"]
    return found


@pytest.mark.parametrize("seed", range(3))
def test_every_operation_makes_the_round_trip(seed):
    rng, serializer = random.Random(seed), create_serializer("query", include_validation=False)
    for action in CODEC.model.operation_names:
        operation = CODEC.model.operation_model(action)
        given = example(operation.input_shape, rng) if operation.input_shape else {}
        body = urlencode(serializer.serialize_to_request(given, operation)["body"]).encode()
        assert CODEC.read(body) == (action, ours(given))
        answer = example(operation.output_shape, rng) if operation.output_shape else {}
        assert parsed(CODEC.write(action, ours(answer)), operation.output_shape) == answer


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (b"", "InvalidAction"),
        (b"Action=Dance", "InvalidAction"),
        (b"Action=DeleteDBCluster", "MissingParameter"),
        (b"Action=DescribeDBClusters&Colour=red", "UnknownParameter"),
        (b"Action=DescribeDBClusters&Marker.1=a", "UnknownParameter"),
        (b"Action=DescribeDBClusters&Filters.Filter.1.Colour=a", "UnknownParameter"),
        (b"Action=DescribeDBClusters&Filters.Filter.1000000000.Name=a", "InvalidParameterValue"),
        (b"Action=DescribeDBClusters&MaxRecords=many", "InvalidParameterValue"),
        (b"Action=DescribeDBClusters&MaxRecords=2147483648", "InvalidParameterValue"),
        (b"Action=DescribeDBClusters&IncludeShared=yes", "InvalidParameterValue"),
        (b"Action=DescribeDBClusters&Marker=%00", "InvalidParameterValue"),
        (b"Action=DescribeEvents&StartTime=yesterday", "InvalidParameterValue"),
        (b"Action=DescribeDBClusters&Marker=%ff", "MalformedQueryString"),
        pytest.param(b"Action=DescribeDBClusters&" + b"a." * 100_000, "UnknownParameter", id="deep"),
        pytest.param(b"a" * (FORM_BYTES_MAX + 1), "RequestEntityTooLarge", id="large"),
    ],
)
def test_a_bad_request_gets_an_error_that_clients_can_read(body, code):
    with pytest.raises(ApiError) as raised:
        CODEC.read(body)
    assert parsed(error_xml(raised.value), None, 400)["Error"]["Code"] == code


@pytest.mark.parametrize("shape", ["DBCluster", "DBInstance"])
def test_no_password_is_stored(shape):
    names = {
        name
        for each in CODEC.model.shape_names
        for name in getattr(CODEC.model.shape_for(each), "members", ())
    }
    assert fields_to_store({name: "secret" for name in names if "Password" in name}, shape, {}) == {}


def test_a_page_follows_its_marker_although_items_are_gone():
    items = [{"Name": f"item{number:02}"} for number in range(40)]
    first = paged({"MaxRecords": 20}, "Items", items, "Name")
    second = paged({"MaxRecords": 20, "Marker": first["Marker"]}, "Items", items[20:], "Name")
    assert (first["Items"] + second["Items"], second["Marker"]) == (items, None)
