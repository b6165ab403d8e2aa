from pathlib import Path

import pytest

from gossip import Keyring
from svcmesh.cluster.lan.keyring import PoolKeyring
from svcmesh.cluster.lan.peers import LAN_FILES
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter

KEYS = [bytes(range(32)), bytes(16)]


def loaded(
    root: Path, configured: bytes | None = None, default: Keyring | None = None
) -> tuple[list[bytes], list[str]]:
    """Return the keys loaded at startup, and the data directory's warnings."""
    data_dir = DataDir(root)
    keyring = PoolKeyring(
        GroupCommitter(data_dir),
        LAN_FILES,
        configured,
        setting="encrypt",
        default=default,
        is_persisted=True,
    )
    data_dir.close()
    return [] if keyring.keys is None else list(keyring.keys.keys), data_dir.warnings


def test_keyring_file_keeps_its_order_and_overrides_the_setting(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    loaded(tmp_path, default=Keyring(KEYS))
    assert loaded(tmp_path, b"x" * 16) == (KEYS, [])
    (warning,) = caplog.messages
    assert warning.startswith("encrypt: ignored because the keyring in data_dir/serf/local.keyring")


def test_configured_key_takes_precedence_over_the_default(tmp_path: Path) -> None:
    assert loaded(tmp_path, b"x" * 16, default=Keyring(KEYS)) == ([b"x" * 16], [])


def test_without_keys_there_is_no_encryption_and_no_file(tmp_path: Path) -> None:
    assert loaded(tmp_path) == ([], [])
    assert not (tmp_path / "serf" / "local.keyring").exists()


def test_world_readable_keyring_is_restricted_with_a_warning(tmp_path: Path) -> None:
    loaded(tmp_path, KEYS[0])
    path = tmp_path / "serf" / "local.keyring"
    assert path.stat().st_mode & 0o777 == 0o600
    path.chmod(0o644)
    keys, warnings = loaded(tmp_path)
    assert keys == KEYS[:1]
    assert path.stat().st_mode & 0o777 == 0o600
    assert warnings == ["serf/local.keyring was accessible to other users; changed mode to 0600"]
