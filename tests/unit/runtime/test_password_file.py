"""Passwords with any printable character: in the password file, the environment, a verifier and a URL."""

import pytest
from psycopg import pq

from cluster.engine import EngineName
from cluster.errors import CommandFailed
from cluster.security.passwords import SALT_BYTES, is_scram_of
from cluster.settings.parameters import new_admin
from runtime.password_file import password_in_environment, read_password, write_password
from sixfold.parsing.region_urls import parse_region
from volume.errors import InvalidRequest

_PASSWORDS = [
    " a:b\\c'd\"e#f%g$h@i/j? ",
    "keep-spaces",
    "Gru\u0308ße\u00a0\ufb01\u00ad\u3000",  # SASLprep changes it
    "Gru\u0308ße \ufb01 😀",  # SASLprep refuses the last character
    "\u05d0\u05d1\u00a0\u05d2\u05d3\u05d4\u05d5\u05d6",
    "\u05d0\u05d1\u00a0mixed directions",
]


@pytest.mark.parametrize("password", _PASSWORDS)
def test_a_password_is_read_as_it_was_written(tmp_path, monkeypatch, password):
    write_password(file := tmp_path / "password", password)
    assert read_password(file) == password
    for given in (password, file.read_text()):
        monkeypatch.setenv("SIXFOLD_PASSWORD", given)
        assert password_in_environment() == password
    file.write_bytes(file.read_text().replace("\n", "\r\n").encode("utf-16"))
    assert read_password(file) == password


def test_a_plain_file_means_what_it_meant_to_older_releases(tmp_path):
    (file := tmp_path / "password").write_bytes(b'\n "a b" \t\r\n\n')
    assert read_password(file) == '"a b"'
    write_password(file, '"a b"')
    assert file.read_bytes() == b'"a b"\n'


@pytest.mark.parametrize("content", [b"hunter2\nmore\n", b"hunter2\xe9"])
def test_a_bad_file_is_refused_without_its_content(tmp_path, content):
    (file := tmp_path / "password").write_bytes(content)
    with pytest.raises(InvalidRequest, match=r"one line|save it as UTF-8") as error:
        read_password(file)
    assert "hunter2" not in str(error.value)


@pytest.mark.parametrize("password", _PASSWORDS)
def test_the_verifier_is_that_of_libpq(password):
    unconnected = pq.PGconn.connect_start(b"port=none")
    of_libpq = unconnected.encrypt_password(password.encode(), b"jane", b"scram-sha-256").decode()
    assert is_scram_of(of_libpq, password)
    assert is_scram_of(
        new_admin(EngineName.POSTGRES, "jane", "", password, bytes(SALT_BYTES)).verifier, password
    )


@pytest.mark.parametrize("password", ["123#x", "12/3", "1?a", "a@b", "a://b"])
def test_a_password_in_a_url_is_never_taken_for_the_address(password):
    with pytest.raises(CommandFailed, match="SIXFOLD_PASSWORD"):
        parse_region("east", f"postgresql://sixfold:{password}@127.0.0.1:5440/main")
