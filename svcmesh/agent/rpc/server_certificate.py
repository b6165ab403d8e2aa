"""`ca_key_file`: a server signs its own certificate, and replaces it long before it expires.

The CA's key is read from a file and stays in memory. It is never written to Raft, so a server can
renew its certificate without a quorum.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import tls_settings
from svcmesh.config.tls import own_certificate_file
from svcmesh.errors import ConfigError, SvcmeshError
from svcmesh.lib.disk.config_dir import list_config_files
from svcmesh.lib.disk.durable import fsync_directory, replace_file
from svcmesh.lib.files import CREDENTIAL_FILE, read_limited
from svcmesh.lib.golang.formats import os_reason
from svcmesh.lib.loop.threads import ThreadLimitError, in_thread
from svcmesh.net.rpc.security import server_names
from svcmesh.net.tls.certificate import Certificate
from svcmesh.net.tls.contexts import TlsMaterial

if TYPE_CHECKING:
    from svcmesh.agent.reload.reloading import CurrentConfig
    from svcmesh.agent.rpc.rpc import AgentRpc
    from svcmesh.net.tls.cluster_ca import ClusterCa

logger = logging.getLogger("agent.tls")

CHECK_S: Final = 10.0


class ServerCertificate:
    """Holds the CA of `ca_key_file`, and keeps `data_dir/server.pem` valid if it is in use."""

    def __init__(self, config: AgentConfig) -> None:
        """Load the CA, and write a certificate if one is needed. Blocks on disk I/O.

        Raises:
            ConfigError: `ca_key_file` is unusable.
        """
        self.failures: Mapping[str, str] = {}
        self._is_unused = False
        """Whether the certificate was replaced, but may not be in the TLS contexts yet."""
        self.ca = self._refresh(config)
        """None without `ca_key_file`."""

    async def prepare(self, config: AgentConfig) -> ClusterCa | None:
        """Load the CA of a new configuration, and write a certificate for it if one is needed.

        The caller assigns the result to `ca` once the configuration is in effect.

        Raises:
            ConfigError: `ca_key_file` is unusable.
        """
        return await in_thread(partial(self._refresh, config))

    async def run(self, current: CurrentConfig, rpc: AgentRpc, reloads: asyncio.Lock) -> None:
        """Check the certificate periodically, until canceled. `reloads` is held during a reload."""
        while True:
            await asyncio.sleep(CHECK_S)
            if not current.config.tls.ca_key_file:
                continue
            async with reloads:
                config = current.config
                try:
                    ca = await self.prepare(config)
                    if self._is_unused:
                        rpc.apply_tls(config, await rpc.prepare(config))
                    self.ca, self._is_unused = ca, False
                except (ConfigError, ThreadLimitError) as error:
                    self._report(str(error))

    def _refresh(self, config: AgentConfig) -> ClusterCa | None:
        ca, path = load_ca(config), own_certificate_file(config)
        if ca is not None and path is not None:
            settings = tls_settings(config)
            try:
                self._renew(ca, path, server_names(settings.datacenter, settings.domains))
            except OSError as error:
                # The old certificate may be valid for another two months, so keep running.
                self._report(f"cannot write {path}: {os_reason(error)}")
                return ca
        self.failures = {}
        return ca

    def _renew(self, ca: ClusterCa, path: Path, names: Sequence[str]) -> None:
        try:
            pem = read_limited(path, CREDENTIAL_FILE)
        except OSError:
            pem = b""
        now = datetime.now(UTC)
        if reason := ca.reason_to_replace(pem, names, now_utc=now):
            replace_file(path, ca.issue(names, now_utc=now), syncs_directory=False)
            self._is_unused = True
            fsync_directory(path.parent)
            logger.info("ca_key_file: wrote a new certificate to %s, because %s", path, reason)

    def _report(self, reason: str) -> None:
        failures = {"ca_key_file": f"cannot renew this server's certificate: {reason}"}
        if failures != self.failures:
            logger.error("ca_key_file: %s", failures["ca_key_file"])
        self.failures = failures


def load_ca(config: AgentConfig) -> ClusterCa | None:
    """Read the CA of `ca_key_file`. Return None if the setting is empty. Blocks on disk I/O.

    Raises:
        ConfigError: A file is unreadable, or the key matches no certificate in `ca_file`.
    """
    key_file, files = config.tls.ca_key_file, config.tls.internal_rpc
    if not key_file:
        return None
    # Imported lazily: it takes 10 MB, and most agents do not need it.
    from svcmesh.net.tls.cluster_ca import ClusterCa

    try:
        paths = [Path(files.ca_file)] if files.ca_file else list_config_files(Path(files.ca_path))
        trusted = [read_limited(path, CREDENTIAL_FILE) for path in paths]
    except OSError as error:
        setting = f"ca_file: {files.ca_file}" if files.ca_file else f"ca_path: {files.ca_path}"
        raise ConfigError(f"{setting}: {os_reason(error)}") from error
    try:
        return ClusterCa(read_limited(key_file, CREDENTIAL_FILE), trusted)
    except OSError as error:
        raise ConfigError(f"ca_key_file: {key_file}: {os_reason(error)}") from error
    except SvcmeshError as error:
        raise ConfigError(f"ca_key_file: {key_file}: {error}") from None


def check_tls_files(config: AgentConfig) -> Sequence[Certificate]:
    """Validate the TLS files without writing any, and return the configured certificates.

    A certificate that the server signs for itself with `ca_key_file` is skipped, because the server
    replaces it at startup if necessary.

    Raises:
        ConfigError: A file is missing or invalid.
    """
    load_ca(config)
    settings, own = tls_settings(config), own_certificate_file(config)
    for name in ("internal_rpc", "https", "grpc"):
        profile = getattr(settings, name)
        if own is not None and profile.cert_file == str(own):
            settings = replace(settings, **{name: replace(profile, cert_file="", key_file="")})
    return TlsMaterial(settings).certificates
