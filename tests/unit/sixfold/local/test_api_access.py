"""The address of the api process."""

import json
import socket

import pytest
import typer

from cluster.errors import CommandFailed
from runtime.data_directory import DataDirectory
from sixfold.local.api_access import parse_api, url_of
from sixfold.local.layout import cluster_spec
from sixfold.local.settings import Settings, check_api, check_ports, prepare
from tests.harness.ports import free_ports


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("8080", "http://127.0.0.1:8080"),
        ("0.0.0.0:8080", "http://127.0.0.1:8080"),
        (" http://LocalHost:8080/", "http://localhost:8080"),
        ("[::]:8080", "http://[::1]:8080"),
    ],
)
def test_an_address_is_taken_as_users_write_it(text, url):
    assert url_of(parse_api(text)) == url


@pytest.mark.parametrize("text", ["", "0", "70000", "0.0.0.0", "https://a:1", "a b:1"])
def test_another_text_is_refused(text):
    with pytest.raises(typer.BadParameter):
        parse_api(text)


def test_a_cluster_of_format_4_gets_the_process_and_remembers_its_address(tmp_path):
    folder = DataDirectory(tmp_path)
    folder.spec_file.write_text(
        json.dumps(json.loads(cluster_spec(7000).without("api").to_json()) | {"format": 4})
    )
    assert prepare(folder, Settings()) == cluster_spec(7000)
    prepare(folder, Settings(api="0.0.0.0:8080"))
    assert prepare(folder, Settings()).process("api").address == "0.0.0.0:8080"


def test_a_taken_port_is_refused_only_if_the_user_has_chosen_it(tmp_path):
    base = free_ports(42)
    with socket.create_server(("127.0.0.1", base + 17)):
        check_ports(cluster_spec(base), ())
        with pytest.raises(CommandFailed, match="in use"):
            check_api(DataDirectory(tmp_path), Settings(base_port=base, api=f"127.0.0.1:{base + 17}"))
    with pytest.raises(CommandFailed, match="the deployment needs port"):
        check_api(DataDirectory(tmp_path), Settings(base_port=base, api=f"127.0.0.1:{base + 10}"))
