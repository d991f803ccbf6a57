"""The master key that an encrypted cluster creates beside a temporary deployment."""

from pathlib import Path

from runtime.encryption.cluster_key import CLUSTER_KEY_FILE, ClusterKey
from sixfold.temporary.folders import temporary_folder


def test_the_key_lasts_exactly_as_long_as_its_deployment(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with temporary_folder() as commands:
        (key := ClusterKey(commands.folder / CLUSTER_KEY_FILE)).ensure()
        master_file = Path(key.generated_master_file())
        with temporary_folder():  # it removes the abandoned ones
            assert master_file.is_file()
    assert list(tmp_path.iterdir()) == []
