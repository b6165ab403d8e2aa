"""The keys of a gossip pool, on disk and in memory."""

import base64
import binascii
import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from gossip import Keyring
from gossip.wire.crypto import KEY_BYTES
from svcmesh.cluster.common.peers import PoolFiles
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir, FileChanges
from svcmesh.lib.disk.group_commit import GroupCommitter

REQUIRED_SUFFIX: Final = "-required"
"""An empty file with a keyring's name and this suffix records that the pool has its own key."""


class PoolKeyring:
    """A gossip pool's encryption keys. `keys` is None if the pool uses plaintext."""

    def __init__(
        self,
        committer: GroupCommitter,
        pool: PoolFiles,
        configured: bytes | None,
        *,
        setting: str,
        default: Keyring | None = None,
        is_persisted: bool,
    ) -> None:
        """Load the keyring file, or initialize it from `configured` or else from `default`.

        `setting` is the name of `configured`. If `is_persisted` is False, the keys are held in
        memory only.

        Raises:
            StorageError: The data directory cannot be read or written, or the keyring is damaged
                or lost.
        """
        self._committer, self._pool, self._is_persisted = committer, pool, is_persisted
        data_dir = committer.data_dir
        data_dir.restrict_permissions(pool.keyring)
        repair = (
            f"Copy the file from another agent, or delete it and set {setting} to the current key."
        )
        keys = (
            data_dir.load_essential(pool.keyring, parse_keyring, repair=repair)
            if is_persisted
            else []
        )
        fallback = () if default is None else default.keys
        if not keys:
            if is_persisted and configured is None:
                _check_not_required(data_dir, pool.keyring, setting)
            keys = list(fallback) if configured is None else [configured]
            data_dir.commit(_plan(pool, keys) if keys and is_persisted else {})
        if is_persisted and keys and keys[0] not in fallback:
            _mark_required(data_dir, pool.keyring)
        self.keys = Keyring(keys) if keys else None

    async def save(self, keys: Sequence[bytes]) -> None:
        """Persist `keys`, primary key first, unless the keyring file is disabled.

        Raises:
            OSError: The write failed.
        """
        if not self._is_persisted:
            return
        try:
            await self._committer.commit(_plan(self._pool, keys))
        except StorageError as error:
            raise OSError(str(error)) from error


def _mark_required(data_dir: DataDir, keyring: str) -> None:
    if data_dir.load(keyring + REQUIRED_SUFFIX, bytes) is None:
        with suppress(StorageError):  # A full disk must not prevent the start.
            data_dir.commit({keyring + REQUIRED_SUFFIX: b""})


def _check_not_required(data_dir: DataDir, keyring: str, setting: str) -> None:
    """Raise `StorageError` if a pool would fall back from its key to plaintext or the LAN key."""
    if data_dir.load(keyring + REQUIRED_SUFFIX, bytes) is not None:
        path = f"{data_dir.root}/{keyring}"
        raise StorageError(
            f"{path} is missing, so the agent will not start. Copy the file from another agent, or "
            f"set {setting} to the current key. To stop using that key, delete "
            f"{path}{REQUIRED_SUFFIX}."
        )


def _plan(pool: PoolFiles, keys: Sequence[bytes]) -> FileChanges:
    encoded = [base64.b64encode(key).decode() for key in keys]
    return {pool.keyring: json.dumps(encoded).encode()}


def parse_keyring(raw: bytes) -> list[bytes]:
    """Return the keys in a keyring file, primary key first, or raise `ValueError`."""
    keys = json.loads(raw)
    if not isinstance(keys, list) or not all(isinstance(key, str) for key in keys):
        raise ValueError("expected a list of base64 keys")
    try:
        decoded = [base64.b64decode(key, validate=True) for key in keys]
    except binascii.Error as error:
        raise ValueError("expected a list of base64 keys") from error
    if not decoded or any(len(key) not in KEY_BYTES for key in decoded):
        raise ValueError("expected one or more keys of 16, 24 or 32 bytes")
    return decoded
