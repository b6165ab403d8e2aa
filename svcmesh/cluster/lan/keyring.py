"""The keys of a gossip pool, on disk and in memory."""

import base64
import binascii
import json
import logging
from collections.abc import Sequence

from gossip import Keyring
from svcmesh.cluster.lan.peers import PoolFiles
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import Plan
from svcmesh.lib.disk.group_commit import GroupCommitter

logger = logging.getLogger("agent")


class PoolKeyring:
    """The keys of one pool, as `keys` has them in memory; None: it has none, and plain text."""

    def __init__(
        self,
        committer: GroupCommitter,
        pool: PoolFiles,
        configured: bytes | None,
        *,
        setting: str,
        default: Keyring | None = None,
        is_kept: bool = True,
    ) -> None:
        """Load the keys. Where none are kept, the one that is `configured` starts the keyring.

        Without that, the keys of `default` do. Once there are others, the log says that the
        `setting` has no effect. Unless they are kept, all that is in memory only.

        Raises:
            StorageError: The data directory refuses.
        """
        self._committer, self._pool, self._is_kept = committer, pool, is_kept
        data_dir = committer.data_dir
        data_dir.protect(pool.keyring)
        keys = (data_dir.load(pool.keyring, _unpack) or []) if is_kept else []
        if not keys:
            first = () if default is None else default.keys
            keys = list(first) if configured is None else [configured]
            data_dir.commit(_plan(pool, keys) if keys and is_kept else {})
        elif configured is not None and configured not in keys:
            logger.warning(
                "%s: ignored, as the keys in data_dir/%s count, and it is none of them. After a "
                "change of keys set it to the new one; if it is right, delete the file and restart",
                setting,
                pool.keyring,
            )
        self.keys = Keyring(keys) if keys else None

    async def save(self, keys: Sequence[bytes]) -> None:
        """Make changed `keys` durable, the primary one first.

        Raises:
            OSError: The disk refuses.
        """
        if not self._is_kept:
            return
        try:
            await self._committer.commit(_plan(self._pool, keys))
        except StorageError as error:
            raise OSError(str(error)) from error


def _plan(pool: PoolFiles, keys: Sequence[bytes]) -> Plan:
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
