"""Keeps a client's `auto_encrypt` certificate on disk, for a restart while no server can sign.

A server that has restarted without a quorum signs nothing, but still accepts the certificates from
its last run. A client needs one to look up services in other datacenters.
"""

import logging
from typing import Final

from svcmesh.agent.rpc.rpc import AgentRpc
from svcmesh.errors import ConfigError, StorageError
from svcmesh.lib.disk.group_commit import GroupCommitter

logger = logging.getLogger("agent.tls")

FILE: Final = "client-certificate.pem"


class SavedCertificate:
    """The certificate and private key that were last issued to this client agent."""

    def __init__(self, rpc: AgentRpc, disk: GroupCommitter) -> None:
        """Load the previous run's certificate (blocking), without using it."""
        self._rpc, self._disk = rpc, disk
        self._is_wanted = rpc.pool.awaits_certificate
        """False if the client has `cert_file`, which a CA rotation cannot have revoked."""
        self._is_in_use = False
        self._pem: bytes | None = None
        try:
            self._pem = disk.data_dir.load(FILE, bytes)
        except StorageError as error:
            logger.warning("auto_encrypt: the saved certificate is ignored: %s", error)

    def replace(self, pem: bytes) -> None:
        """Save a certificate that was issued to this process, and is now in use."""
        self._is_in_use = False
        self._save(pem if self._is_wanted else None)

    def use(self) -> None:
        """Present the saved certificate, unless the client has another one."""
        if not (self._pem and self._rpc.pool.awaits_certificate):
            return
        try:
            self._rpc.use_certificate(self._pem)
        except ConfigError as error:
            logger.warning("auto_encrypt: the saved certificate is unusable: %s", error)
            self._save(None)
        else:
            logger.info("auto_encrypt: using the saved certificate until a server can sign")
            self._is_in_use = True

    def discard(self) -> None:
        """Delete the file. The certificate stays in use only if it was issued to this process."""
        self._save(None)
        if self._is_in_use:
            self._rpc.use_certificate(b"")
            self._rpc.pool.awaits_certificate = True
            self._is_in_use = False

    def _save(self, pem: bytes | None) -> None:
        if pem != self._pem:
            self._pem = pem
            self._disk.save({FILE: pem})
