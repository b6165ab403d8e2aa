"""The keys of a gossip pool, on disk and in memory."""

import base64
import binascii
import json
import logging
from collections.abc import Sequence

from gossip import Keyring
from svcmesh.cluster.lan.peers import PoolFiles
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import FileChanges
from svcmesh.lib.disk.group_commit import GroupCommitter

logger = logging.getLogger("agent")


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
        is_persisted: bool = True,
    ) -> None:
        """Load the keyring file, or initialize it from `configured` or else from `default`.

        If the file exists and lacks `configured`, a warning says that `setting` is ignored. If
        `is_persisted` is False, the keys are held in memory only.

        Raises:
            StorageError: The data directory cannot be read or written.
        """
        self._committer, self._pool, self._is_persisted = committer, pool, is_persisted
        data_dir = committer.data_dir
        data_dir.restrict_permissions(pool.keyring)
        keys = (data_dir.load(pool.keyring, _unpack) or []) if is_persisted else []
        if not keys:
            first = () if default is None else default.keys
            keys = list(first) if configured is None else [configured]
            data_dir.commit(_plan(pool, keys) if keys and is_persisted else {})
        elif configured is not None and configured not in keys:
            logger.warning(
                "%s: ignored because the keyring in data_dir/%s takes precedence and lacks this "
                "key. After a key rotation, set it to the new key; if the setting is correct, "
                "delete the file and restart",
                setting,
                pool.keyring,
            )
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


def _plan(pool: PoolFiles, keys: Sequence[bytes]) -> FileChanges:
    encoded = [base64.b64encode(key).decode() for key in keys]
    return {pool.keyring: json.dumps(encoded).encode()}


def _unpack(raw: bytes) -> list[bytes]:
    keys = json.loads(raw)
    if not isinstance(keys, list) or not all(isinstance(key, str) for key in keys):
        raise ValueError("expected a list of base64 keys")
    try:
        return [base64.b64decode(key, validate=True) for key in keys]
    except binascii.Error as error:
        raise ValueError("expected a list of base64 keys") from error
