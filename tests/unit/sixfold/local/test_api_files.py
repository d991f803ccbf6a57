"""The access key and the fallback of `sixfold up`."""

import socket
from contextlib import nullcontext

import pytest
import typer

from cluster.errors import CommandFailed
from runtime.aws.signature import AccessKey
from runtime.data_directory import DataDirectory
from sixfold.local.api_access import parse_access_key, parse_aws_fallback
from sixfold.local.api_files import ApiFiles, check_access_key, saved_api_files
from sixfold.local.rollback import OptionRollback
from sixfold.local.settings import Settings, prepare
from sixfold.local.starting import start
from tests.harness.ports import free_ports

WEAK, STRONG = AccessKey("test", "test"), AccessKey("mine", "0123456789/abcdefghij")
OPEN, LOCAL = "0.0.0.0:7017", "127.0.0.1:7017"


def _deployment(tmp_path, key, api=None, fallback=None):
    folder = DataDirectory(tmp_path)
    prepare(folder, Settings(base_port=7000, api=api))
    ApiFiles(key, fallback).save(folder)
    return folder


@pytest.mark.parametrize(
    ("key", "api", "settings", "is_refused"),
    [
        (STRONG, LOCAL, Settings(access_key=WEAK), False),
        (STRONG, LOCAL, Settings(api=OPEN), False),
        (STRONG, LOCAL, Settings(access_key=WEAK, api=OPEN), True),
        (STRONG, LOCAL, Settings(access_key=WEAK, api=OPEN, allows_weak_key=True), False),
        (STRONG, OPEN, Settings(access_key=WEAK), True),
        (STRONG, OPEN, Settings(access_key=AccessKey("mine", "ab" * 20)), True),
        (WEAK, LOCAL, Settings(api=OPEN), True),
        (WEAK, LOCAL, Settings(listen="192.0.2.1"), True),
        (WEAK, OPEN, Settings(), False),
    ],
)
def test_a_weak_key_leaves_loopback_only_with_the_option(tmp_path, key, api, settings, is_refused):
    folder = _deployment(tmp_path, key, api)
    with pytest.raises(CommandFailed, match="--allow-weak-access-key") if is_refused else nullcontext():
        check_access_key(folder, folder.load(), settings)


def test_a_refused_key_creates_no_deployment(tmp_path):
    folder, port = DataDirectory(tmp_path), free_ports(50)
    settings = Settings(base_port=port, api=f"0.0.0.0:{port + 17}", access_key=WEAK)
    # The occupied port keeps a deployment from starting if the check is missing.
    with socket.create_server(("127.0.0.1", port)), pytest.raises(CommandFailed, match="easy to guess"):
        start(folder, settings)
    assert not folder.exists() and saved_api_files(folder).access_key is None


@pytest.mark.parametrize(("before", "given"), [(STRONG, WEAK), (WEAK, STRONG)])
def test_a_failed_start_restores_the_fallback_and_keeps_the_stronger_key(tmp_path, before, given):
    folder = _deployment(tmp_path, before, fallback="http://127.0.0.1:5000")
    rollback = OptionRollback(folder, Settings(access_key=given, aws_fallback=""))
    with pytest.raises(CommandFailed, match="not saved"), rollback.on_failure():
        ApiFiles(given, "").save(folder)
        assert saved_api_files(folder) == (given, "", False)
        raise CommandFailed("db1 did not start")
    assert saved_api_files(folder) == (STRONG, "http://127.0.0.1:5000", False)


def test_options_are_parsed():
    assert parse_access_key("id:a:b/c") == AccessKey("id", "a:b/c")
    assert [*map(parse_aws_fallback, ("HTTP://moto:5000/", "https://[::1]", "off"))] == [
        "http://moto:5000",
        "https://[::1]",
        "",
    ]


@pytest.mark.parametrize(
    ("parse", "text"),
    [
        *((parse_access_key, it) for it in ("hunter2", "a/b:hunter2", "a:hunter2\n[x]", "SIXTA:hunter2")),
        *(
            (parse_aws_fallback, it)
            for it in ("moto:5000", "http://a:hunter2@moto", "http://moto/a", "http://a:0")
        ),
    ],
)
def test_a_bad_option_is_refused_without_quoting_it(parse, text):
    with pytest.raises(typer.BadParameter) as raised:
        parse(text)
    assert "hunter2" not in str(raised.value)
