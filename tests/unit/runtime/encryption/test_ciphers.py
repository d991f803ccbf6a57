"""The ciphers store nothing readable and never reuse a nonce, and corruption reads as wrong bytes."""

import random

import pytest

from runtime.encryption.ciphers import AeadCipher, Key
from runtime.encryption.encrypted_disk import HEAD_BYTES, EncryptedDisk
from runtime.files.disk import RealDisk
from runtime.objects.access import ARCHIVE_KEY, ObjectStoreAccess
from runtime.objects.keyring import KEYS_FILE, Keyring
from runtime.objects.opening import DirectoryObjectStore, open_objects
from storage_node.encryption import disk_for
from storage_node.log import hot_log
from storage_node.log.hot_log import HotLog
from tests.harness.listings import list_sizes
from tests.simulation.sim_disk import SimDisk
from tests.unit.storage_node.log_model import GroupLog, framed
from volume.errors import InvalidRequest
from volume.frame import read_header
from volume_client.local.encrypted_files import EncryptedCacheFiles
from volume_client.local.files import CacheDirectory

KEY = Key.random()
TEXT = b"a row of a table. " * 3000


def test_a_file_reads_back_at_any_place(tmp_path) -> None:
    rng, file = random.Random(1), EncryptedDisk(RealDisk(tmp_path), KEY).open("f", create=True)
    while file.size < len(TEXT):
        file.append(TEXT[file.size : file.size + rng.randrange(1, 999)])
        file.preallocate()
        assert file.read(at := rng.randrange(file.size), 1) == TEXT[at : at + 1]
    file.close()
    assert b"table" not in (tmp_path / "f").read_bytes()
    again = EncryptedDisk(RealDisk(tmp_path), KEY).open("f")
    for at in [0, *rng.sample(range(len(TEXT)), 200)]:
        assert again.read(at, 777) == TEXT[at : at + 777]


def test_a_linked_file_can_be_continued_while_the_disk_cannot_read_it() -> None:
    disk = EncryptedDisk(bare := SimDisk(random.Random(1)), KEY)
    log = disk.open("hot.log", create=True)
    log.append(b"records")
    disk.link("hot.log", "delta.layer")
    bare.faults.unreadable = ".layer"
    disk.open("delta.layer", create=True).append(b" and an index")
    bare.faults.unreadable = ""
    assert disk.read_all("delta.layer") == b"records and an index"


async def test_the_same_content_is_never_stored_alike(tmp_path) -> None:
    disk, stored = EncryptedDisk(RealDisk(tmp_path), KEY), set()
    for _ in range(2):
        await disk.replace("f", TEXT)
        stored.add((tmp_path / "f").read_bytes()[HEAD_BYTES:])
        disk.remove("f")
        disk.open("f", create=True).append(TEXT)
        stored.add((tmp_path / "f").read_bytes()[HEAD_BYTES:])
        stored.add((cipher := AeadCipher(KEY)).seal(TEXT))
        stored.add(cipher.seal(TEXT))
    assert len(stored) == 8


@pytest.mark.parametrize("after", ["a crash", "a cut", "a failed write", "another handle's write"])
def test_no_offset_is_encrypted_twice(after) -> None:
    bare = SimDisk(random.Random(1))
    disk = EncryptedDisk(bare, KEY)
    file = disk.open("f", create=True)
    file.append(TEXT)
    if after == "a crash":
        file = EncryptedDisk(bare.kill(), KEY).open("f", create=True)
    elif after == "a cut":
        file.truncate(100)
    elif after == "a failed write":
        bare.faults.full = True
        with pytest.raises(OSError, match="no space"):
            file.append(TEXT)
        bare.faults.full = False
    else:
        disk.link("f", "layer")  # as a bulk file becomes a layer
        disk.open("layer", create=True).append(b"index")
        assert disk.read_all("f") == TEXT + b"index"
    with pytest.raises(OSError, match="may have been written before"):
        file.append(b"other")


@pytest.mark.parametrize("offset", [0, 20, HEAD_BYTES - 1, HEAD_BYTES + 500])
def test_a_flipped_bit_makes_one_byte_wrong(tmp_path, offset) -> None:
    disk = EncryptedDisk(RealDisk(tmp_path), KEY)
    (held := disk.open("f", create=True)).append(TEXT)
    stored = bytearray((tmp_path / "f").read_bytes())
    stored[offset] ^= 1
    (tmp_path / "f").write_bytes(stored)
    for file in (held, disk.open("f")):
        assert sum(a != b for a, b in zip(file.read(0, file.size), TEXT, strict=True)) == 1


async def test_zeros_ahead_in_an_older_hot_log_are_not_corruption(tmp_path) -> None:
    model, log = GroupLog(), HotLog(EncryptedDisk(RealDisk(tmp_path), KEY), "n")
    frames = [framed([model.write(page)])[1] for page in (1, 2)]
    for frame in frames:
        log.append(read_header(frame), frame)
        log.begin_file()
    again = HotLog(EncryptedDisk(RealDisk(tmp_path), KEY), "n")
    assert [frame for _, frame in again.replay()] == frames
    assert [each.file.size for each in again.files] == [hot_log._HEAD.size + len(each) for each in frames]


@pytest.mark.parametrize("file", ["node", "segments/1-0/manifest"])
@pytest.mark.parametrize(
    ("written", "opened", "told"),
    [(KEY, None, "no key"), (KEY, Key.random(), "another deployment"), (None, KEY, "not encrypted")],
)
async def test_a_node_refuses_a_directory_that_does_not_fit_its_key(
    tmp_path, file, written, opened, told
) -> None:
    bare = RealDisk(tmp_path)
    await disk_for(bare, written).replace(file, b"content")
    with pytest.raises(InvalidRequest, match=told):
        disk_for(bare, opened)
    assert disk_for(bare, written).read_all(file) == b"content"


async def test_objects_keep_their_ranges_and_sizes(tmp_path) -> None:
    objects = open_objects(ObjectStoreAccess(str(tmp_path), {ARCHIVE_KEY: KEY.secret.hex()}))
    await objects.put("a", TEXT)
    await DirectoryObjectStore(tmp_path).put("key", b"{}")
    assert b"table" not in (tmp_path / "a").read_bytes()
    assert await list_sizes(objects) == {"a": len(TEXT)}
    for at, size in [(0, None), (0, 8), (16380, 9), (16384, 16384), (20000, None), (50000, 99999)]:
        assert await objects.get("a", at, size) == TEXT[at:][:size]
    (tmp_path / "a").rename(tmp_path / "b")
    assert await objects.get("b") == bytes(len(TEXT))


async def test_cached_pages_are_reencrypted_and_only_for_their_slot(tmp_path) -> None:
    files, page = EncryptedCacheFiles(CacheDirectory(tmp_path), KEY), TEXT[:4096]
    await files.open()
    await files.write([(4096, 2 * page)])
    first = (tmp_path / "pages").read_bytes()
    await files.write([(4096, 2 * page)])
    assert b"table" not in first != (tmp_path / "pages").read_bytes()
    await files.save_index([b"in", b"dex"], b"")
    assert await files.read(0, 3 * 4096) == bytes(4096) + 2 * page
    assert await files.load_index() == b"index"
    assert await EncryptedCacheFiles(CacheDirectory(tmp_path), Key.random()).load_index() == b""


def test_only_an_encrypted_keyring_takes_the_key_of_a_backup(tmp_path) -> None:
    access = ObjectStoreAccess("/backup", {ARCHIVE_KEY: "ab" * 32})
    with pytest.raises(InvalidRequest, match="this deployment is not"):
        Keyring(tmp_path).remember(access)
    Keyring(tmp_path, key=KEY).remember(access)
    assert b"abab" not in (tmp_path / KEYS_FILE).read_bytes()
    assert Keyring(tmp_path, key=KEY).access("/backup") == access
