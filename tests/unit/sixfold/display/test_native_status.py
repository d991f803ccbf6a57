"""`status` names each missing native capability, where it is missing, and why."""

from clients.as_json import json_object
from proto import status_pb2 as pb
from sixfold.display.status_warnings import warnings


def test_each_missing_capability_has_one_line():
    status = pb.ClusterStatus()
    status.nodes.add(id="s1", missing_native={"lz4": "hidden"})
    status.nodes.add(id="s3")
    status.instances.add(id="db1").report.missing_native.update(lz4="hidden", admission="not built")
    assert [each.plain.split(".")[0] for each in warnings(status) if "native" in each.plain] == [
        "The native capability `lz4` is missing in s1, db1: hidden",
        "The native capability `admission` is missing in db1: not built",
    ]
    assert json_object(status)["nodes"][0]["missing_native"] == {"lz4": "hidden"}


def test_only_another_python_brings_another_openssl():
    status = pb.ClusterStatus()
    status.nodes.add(id="s1", missing_native=dict.fromkeys(("libcrypto", "libssl", "lz4"), "hidden"))
    lines = [each.plain for each in warnings(status) if "native" in each.plain]
    assert ["with a Python that" in each for each in lines] == [True, True, False]
