import base64
import json
from pathlib import Path

import pytest

from gossip import Keyring
from svcmesh.cluster.common.keyring import REQUIRED_SUFFIX, PoolKeyring, parse_keyring
from svcmesh.cluster.common.peers import LAN_FILES
from svcmesh.errors import StorageError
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


def test_keyring_file_keeps_its_order_and_overrides_the_setting(tmp_path: Path) -> None:
    loaded(tmp_path, default=Keyring(KEYS))
    assert loaded(tmp_path, b"x" * 16) == (KEYS, [])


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


OWN, SHARED = KEYS
MARKER = LAN_FILES.keyring + REQUIRED_SUFFIX


def start(disk, configured=None, *, default=None, is_persisted=True):
    default = default and Keyring([default])
    return PoolKeyring(
        disk, LAN_FILES, configured, setting="encrypt", default=default, is_persisted=is_persisted
    )


def failing(*names):
    """Return an in-memory data directory in which writes to `names` fail."""

    class Full(DataDir):
        def commit(self, changes):
            if changes.keys() & names:
                raise StorageError("no space left on device")
            super().commit(changes)

    return Full(None)


@pytest.fixture
def disk():
    return GroupCommitter(DataDir(None))


@pytest.mark.parametrize("configured", [None, OWN, SHARED])
async def test_saved_keys_are_loaded(disk, configured):
    await start(disk, OWN).save([SHARED, OWN])
    await disk.close()
    assert start(disk, configured).keys.keys == (SHARED, OWN)


async def test_failed_save_raises_os_error():
    disk = GroupCommitter(failing(LAN_FILES.keyring))
    with pytest.raises(OSError, match="no space"):
        await start(disk).save([OWN])
    await disk.close()


async def test_disabled_keyring_file_is_not_written(disk):
    await start(disk, OWN, is_persisted=False).save([SHARED])
    await disk.close()
    assert disk.data_dir.names([""]) == []


def test_disabled_keyring_file_is_neither_read_nor_required(disk):
    start(disk, OWN)
    assert start(disk, is_persisted=False).keys is None
    assert start(disk, SHARED, is_persisted=False).keys.keys == (SHARED,)


@pytest.mark.parametrize("default", [None, SHARED])
def test_lost_file_of_a_pool_with_its_own_key_prevents_the_start_until_a_key_is_set(disk, default):
    start(disk, OWN, default=default)
    disk.data_dir.commit({LAN_FILES.keyring: None})
    with pytest.raises(StorageError, match="is missing"):
        start(disk, default=default)
    assert start(disk, OWN, default=default).keys.keys == (OWN,)


@pytest.mark.parametrize("default", [None, SHARED])
def test_pool_without_its_own_key_needs_no_file(disk, default):
    start(disk, default=default)
    disk.data_dir.commit({LAN_FILES.keyring: None})
    keys = start(disk, default=default).keys
    assert (keys and keys.primary) == default


def test_full_disk_does_not_prevent_the_start_with_a_stored_key():
    disk = GroupCommitter(failing(MARKER))
    start(disk, OWN)
    assert start(disk).keys.keys == (OWN,)


def test_damaged_keyring_file_is_rejected():
    good = base64.b64encode(OWN).decode()
    for content in [], {good: 1}, [good, 5], [good, "AAAA"], [good, "?"], [f"{good}!"]:
        with pytest.raises(ValueError, match="expected"):
            parse_keyring(json.dumps(content).encode())
