"""What botocore signs passes, and nothing else does."""

import time
from urllib.parse import urlsplit

import pytest
from botocore.auth import SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from runtime.aws.signature import (
    AccessKey,
    BadSignature,
    SignatureScope,
    check_request,
    check_token,
    ensure_access_key,
    read_access_key,
)

KEYS = AccessKey("SIXFEXAMPLE", "a secret")
CREDENTIALS = Credentials(KEYS.id, KEYS.secret)


def signed_request():
    url = "http://127.0.0.1:5457/a%20b?z=1&a=%C3%BC"
    request = AWSRequest("POST", url, {"Content-Type": "text/plain;  charset=utf-8"}, b"body")
    SigV4Auth(CREDENTIALS, "rds", "eu-west-1").add_auth(request)
    parts = urlsplit(url)
    headers = [*request.headers.items(), ("Host", parts.netloc)]
    return dict(keys=KEYS, method="POST", path=parts.path, query=parts.query, headers=headers, body=b"body")


def test_a_signed_request_names_its_service():
    assert check_request(**signed_request(), now_s=time.time()) == SignatureScope("rds", "eu-west-1")


@pytest.mark.parametrize(
    ("change", "later_s", "code"),
    [
        ({"body": b"other"}, 0, "SignatureDoesNotMatch"),
        ({"path": "/"}, 0, "SignatureDoesNotMatch"),
        ({"query": "z=2"}, 0, "SignatureDoesNotMatch"),
        ({"keys": AccessKey(KEYS.id, "another")}, 0, "SignatureDoesNotMatch"),
        ({"keys": AccessKey("OTHER", KEYS.secret)}, 0, "InvalidClientTokenId"),
        ({"headers": [("Authorization", "AWS4-HMAC-SHA256 nonsense")]}, 0, "IncompleteSignature"),
        ({}, 400, "RequestExpired"),
        ({}, -400, "RequestExpired"),
    ],
)
def test_another_request_is_refused(change, later_s, code):
    with pytest.raises(BadSignature) as raised:
        check_request(**signed_request() | change, now_s=time.time() + later_s)
    assert raised.value.code == code


def test_a_token_is_for_one_user_and_a_quarter_of_an_hour():
    request = AWSRequest("GET", "https://db:5440/", params={"Action": "connect", "DBUser": "jane"})
    SigV4QueryAuth(CREDENTIALS, "rds-db", "us-west-2", expires=86_400).add_auth(request)
    token, now_s = request.url.removeprefix("https://"), time.time()
    assert check_token(KEYS, token, "jane", now_s) == "db:5440"
    for text, user, at_s in [
        (token, "joe", now_s),
        (token, "jane", now_s + 1000),
        (token.replace("jane", "joe"), "joe", now_s),
        (token.replace("5440", "5441"), "jane", now_s),
        ("a password", "jane", now_s),
    ]:
        with pytest.raises(BadSignature):
            check_token(KEYS, text, user, at_s)


def test_the_access_key_is_private_and_stays(tmp_path):
    file = tmp_path / "api/credentials"
    ensure_access_key(file)
    keys = read_access_key(file)
    ensure_access_key(file)
    assert (read_access_key(file), file.stat().st_mode & 0o777) == (keys, 0o600)
    assert keys.secret not in repr(keys)
    file.write_text(keys.secret)
    with pytest.raises(ValueError, match="delete the file") as raised:
        read_access_key(file)
    assert keys.secret not in str(raised.value)
