"""Turns `connect.ca_config` into the configuration with which the servers create the mesh CA.

As in Consul, the setting does not change a CA that exists.
"""

import asyncio
import logging
from contextlib import suppress
from typing import Final

from svcmesh.config import AgentConfig
from svcmesh.errors import ConfigError, SvcmeshError
from svcmesh.mesh.ca_config import CaConfig, parse_config
from svcmesh.mesh.records import CertificateAuthority
from svcmesh.mesh.serving import MeshStore
from svcmesh.mesh.state import wait_for

logger = logging.getLogger("mesh")

WAIT_S: Final = 600.0
RETRY_S: Final = 5.0


def first_ca_config(config: AgentConfig) -> CaConfig | None:
    """Return the validated `connect.ca_config` of a server, or None if it has none.

    Raises:
        ConfigError: A key, certificate or lifetime cannot be applied.
    """
    settings = config.connect.ca_config
    fields = {
        "LeafCertTTL": settings.leaf_cert_ttl,
        "PrivateKey": settings.private_key,
        "PrivateKeyBits": settings.private_key_bits,
        "PrivateKeyType": settings.private_key_type,
        "RootCert": settings.root_cert,
        "RootCertTTL": settings.root_cert_ttl,
    }
    given = {name: value for name, value in fields.items() if value}
    if not (config.server and given):
        return None
    try:
        return _validated(given, primary=config.followed_datacenter)
    except SvcmeshError as error:
        raise ConfigError(f"connect.ca_config: {error}") from None


def _validated(given: dict[str, str], *, primary: str) -> CaConfig:
    parsed = parse_config(given)
    if parsed.root_cert and not parsed.private_key:
        raise ConfigError("RootCert: its PrivateKey is missing")
    if parsed.private_key:
        if primary:
            raise ConfigError(f"PrivateKey: set it only in {primary}, which has the mesh's root")
        # Imported lazily, because it takes 5 MB of memory.
        from svcmesh.mesh.certificates import check_provided

        check_provided(parsed.private_key, parsed.root_cert)
    return parsed


async def warn_if_unapplied(first: CaConfig, store: MeshStore, *, primary: str) -> None:
    """Wait for the CA, and log a warning if it has not been given a configuration like `first`."""
    authority = await _current_authority(store)
    if primary and authority.leaf_life_s != first.leaf_life_s:
        logger.warning("connect.ca_config is ignored: the CA configuration of %s applies", primary)
    elif not (primary or authority.config):
        logger.warning(
            "connect.ca_config is ignored, because the mesh CA was created without it. "
            "Apply it with `svcmesh connect ca set-config`"
        )


async def _current_authority(store: MeshStore) -> CertificateAuthority:
    while True:
        await wait_for(store, lambda table: table.authority is not None, wait_s=WAIT_S)
        # After a restart, this server's own copy may predate a change of the configuration.
        with suppress(SvcmeshError):
            if (authority := (await store.read()).authority) is not None:
                return authority
        await asyncio.sleep(RETRY_S)
