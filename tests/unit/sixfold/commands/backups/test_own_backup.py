"""The backup of an encrypted deployment must be encrypted."""

import asyncio

import pytest

from backup.encryption import store_key
from backup.store import BackupStore
from cluster.errors import CommandFailed
from runtime.encryption.ciphers import Key
from runtime.encryption.master_key import WrappedKey
from runtime.objects.access import access_from_environment
from runtime.objects.opening import open_objects
from sixfold.commands.backups.opening import check_encrypted


def test_a_plaintext_backup_does_not_pass_for_an_encrypted_one(tmp_path):
    objects = open_objects(access_from_environment(str(tmp_path)))
    asyncio.run(BackupStore(objects).claim("identity", "main"))
    with pytest.raises(CommandFailed, match="has no key"):
        check_encrypted(str(tmp_path))
    asyncio.run(store_key(objects, WrappedKey.of(Key.random(), Key.random())))
    check_encrypted(str(tmp_path))
