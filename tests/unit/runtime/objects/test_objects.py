"""Directories and buckets behave alike, and keys stay secret. No request leaves loopback."""

import asyncio
import json
import os
import subprocess
import sys
import traceback

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from backup.store import BackupStore
from runtime.objects.access import ObjectStoreAccess, access_from_environment
from runtime.objects.keyring import KEYS_FILE, Keyring
from runtime.objects.opening import DirectoryObjectStore, open_objects
from tests.harness.listings import list_sizes
from tests.harness.s3 import BUCKET, s3_server, s3_with_private_ca
from volume.errors import InvalidRequest, ObjectExists, ObjectMissing, StoreUnavailable


@pytest.fixture
def s3():
    with s3_server() as server:
        yield server


@pytest.fixture
def bucket(s3, tmp_path):
    return open_objects(access_from_environment(f"{BUCKET}/{tmp_path.name}/", s3.environment))


@pytest.mark.parametrize("kind", ["folder", "bucket", "empty pages"])
async def test_the_operations_of_a_store(kind, s3, bucket, tmp_path) -> None:
    objects = open_objects(ObjectStoreAccess(str(tmp_path / "new"))) if kind == "folder" else bucket
    s3.empty_pages = kind == "empty pages"
    assert await list_sizes(objects) == {}
    await objects.put("log/1/a", b"0123456789")
    await objects.put("log/10/a", b"x")
    with pytest.raises(ObjectExists):
        await objects.put("log/1/a", b"other")
    assert await objects.get("log/1/a") == b"0123456789"
    assert await objects.get("log/1/a", 7, 100) == b"789"
    assert await list_sizes(objects, "log/1") == {"log/1/a": 10}
    assert await list_sizes(objects, after="log/1/a") == {"log/10/a": 1}
    assert list(await list_sizes(objects, "log", "log/1/0")) == ["log/1/a", "log/10/a"]
    await objects.put("log/10/a", b"yy", replace=True)
    await objects.delete([])
    await objects.delete(["never", "log/1/a"])
    assert await list_sizes(objects) == {"log/10/a": 2}
    with pytest.raises(ObjectMissing):
        await objects.get("log/1/a", 0, 5)


async def test_a_large_directory_is_listed_in_ascending_pages(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("runtime.objects.opening.PAGE_NAMES", 10)
    monkeypatch.setattr("runtime.objects.opening._SORTED_AT_ONCE", 7)
    (tmp_path / "log").mkdir()
    for name in (names := [f"log/{number:02}" for number in range(40)]):
        (tmp_path / name).touch()
    pages = [list(it) async for it in open_objects(ObjectStoreAccess(str(tmp_path))).listing("log", names[4])]
    assert pages == [names[at : at + 10] for at in range(5, 40, 10)]


@pytest.mark.parametrize("status", [400, 403, 503])
async def test_an_error_names_the_answer_and_no_key(status, s3, bucket) -> None:
    s3.refuses = status
    for request in (lambda: bucket.put("a", b"x"), lambda: list_sizes(bucket)):
        with pytest.raises(StoreUnavailable, match=rf"answers {status} .*\(Refused\)$") as raised:
            await request()
        assert "dummy" not in "".join(traceback.format_exception(raised.value))


async def test_a_missing_bucket_is_named(s3) -> None:
    with pytest.raises(StoreUnavailable, match="NoSuchBucket"):
        await BackupStore(open_objects(access_from_environment("s3://missing", s3.environment))).claim(
            "a", "main"
        )


async def test_a_store_that_overwrites_is_refused(s3, bucket) -> None:
    s3.ignores_conditions = True
    for _ in range(2):
        with pytest.raises(InvalidRequest, match="If-None-Match"):
            await BackupStore(bucket).claim("a", "main")


_EXITS_DURING_A_CALLBACK = """
import asyncio, time
from runtime.objects.access import access_from_environment
from runtime.objects.opening import DirectoryObjectStore, open_objects

class SlowLoop(asyncio.SelectorEventLoop):
    def call_soon_threadsafe(self, *args, **options):
        super().call_soon_threadsafe(*args, **options)
        time.sleep(0.2)

class SlowFinalization:
    def __del__(self, sleep=time.sleep):
        sleep(0.4)

time.kept = SlowFinalization()
SlowLoop().run_until_complete(open_objects(access_from_environment("s3://bucket")).put("exit", b"x", replace=True))
"""


def test_a_program_exits_cleanly_while_the_client_still_delivers_a_result(s3) -> None:
    ran = subprocess.run([sys.executable, "-c", _EXITS_DURING_A_CALLBACK], env=s3.environment, timeout=60)
    assert ran.returncode == 0


async def test_a_conflict_is_no_proof_that_an_object_exists(s3, bucket) -> None:
    s3.conflicts = True
    with pytest.raises(StoreUnavailable, match="reports a conflict"):
        await BackupStore(bucket).create("a", b"x")
    with pytest.raises(StoreUnavailable, match="answers 409"):
        await bucket.put("a", b"x", replace=True)


async def test_a_private_ca_is_trusted_through_its_bundle(tmp_path) -> None:
    url = f"{BUCKET}/{tmp_path.name}"
    with s3_with_private_ca(tmp_path) as environment:
        Keyring(tmp_path).remember(access_from_environment(url, environment))
        (tmp_path / "ca.pem").unlink()
        await Keyring(tmp_path).open(url).put("a", b"x")
        assert "PRIVATE" not in (tmp_path / KEYS_FILE).read_text()
        del environment["AWS_CA_BUNDLE"]
        with pytest.raises(
            StoreUnavailable, match=r"TLS certificate of https://127.0.0.1:\d+ .*AWS_CA_BUNDLE"
        ):
            await open_objects(access_from_environment(url, environment)).get("a")


@pytest.mark.parametrize(
    ("host", "age_s", "why"), [("other", 0, "another host"), ("127.0.0.1", 9000, "expired")]
)
async def test_a_wrong_certificate_is_refused_with_the_reason(host, age_s, why, tmp_path) -> None:
    with (
        s3_with_private_ca(tmp_path, host, age_s) as environment,
        pytest.raises(StoreUnavailable, match=why),
    ):
        await open_objects(access_from_environment(BUCKET, environment)).get("a")


@pytest.mark.parametrize("text", [None, "", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"])
def test_a_bad_bundle_is_named(text, s3, tmp_path) -> None:
    if text is not None:
        (tmp_path / "ca.pem").write_text(text)
    tls = {"AWS_ENDPOINT_URL_S3": "https://127.0.0.1:1", "AWS_CA_BUNDLE": str(tmp_path / "ca.pem")}
    with pytest.raises(InvalidRequest, match="AWS_CA_BUNDLE"):
        open_objects(access_from_environment(BUCKET, s3.environment | tls))


@pytest.mark.parametrize("typed", ["", "s3://id:dummy@b/x", "az://c?sig=dummy", "ftp://b", "s3:/b", "s3://"])
def test_a_wrong_url_is_refused_and_not_repeated(typed) -> None:
    with pytest.raises(InvalidRequest, match="specify a directory") as raised:
        access_from_environment(typed, {})
    assert "dummy" not in str(raised.value)


@pytest.mark.parametrize("scheme", ["s3", "gs", "az"])
def test_missing_keys_are_asked_for(scheme) -> None:
    with pytest.raises(InvalidRequest, match="no keys"):
        access_from_environment(f"{scheme}://bucket", {})


def test_google_and_azure_take_their_keys(tmp_path) -> None:
    """Opening sends no request."""
    key = rsa.generate_private_key(65537, 2048).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    account = {"private_key": key.decode(), "private_key_id": "dummy", "client_email": "dummy"}
    (tmp_path / "key").write_text(json.dumps({**account, "gcs_base_url": "http://127.0.0.1:1"}))
    environment = {
        "GOOGLE_APPLICATION_CREDENTIALS": str(tmp_path / "key"),
        "AZURE_STORAGE_ACCOUNT": "account",
        "AZURE_STORAGE_KEY": "ZHVtbXk=",
        "AZURE_STORAGE_ENDPOINT": "http://127.0.0.1:1",
    }
    wrong = {**environment, "GOOGLE_SERVICE_ACCOUNT_KEY": '"dummy"', "AZURE_STORAGE_KEY": "dummy!"}
    for url in ("gs://bucket/path", "az://container/path"):
        assert open_objects(access_from_environment(url, environment)).url == url
        with pytest.raises(InvalidRequest, match=r"malformed$"):
            open_objects(access_from_environment(url, wrong))


def test_keys_survive_a_restart_in_a_private_file(tmp_path) -> None:
    access = ObjectStoreAccess(BUCKET, {"secret_access_key": "dummy"})
    Keyring(tmp_path).remember(access)
    assert (tmp_path / KEYS_FILE).stat().st_mode & 0o777 == 0o600
    assert Keyring(tmp_path).access(BUCKET) == access and "dummy" not in repr(access)
    Keyring(tmp_path).keep_only(())
    assert "dummy" not in (tmp_path / KEYS_FILE).read_text()


async def test_a_cancellation_is_never_lost_while_a_directory_answers(tmp_path):
    store, cancelled = DirectoryObjectStore(tmp_path), 0
    for turns in list(range(1, 12)) * 20:
        reading = asyncio.create_task(store.delete(["nothing"]))
        for _ in range(turns):
            await asyncio.sleep(0)
            os.sched_yield()  # lets the store's thread finish
        if reading.cancel():
            cancelled += 1
            with pytest.raises(asyncio.CancelledError):
                await reading
    assert cancelled
