"""Refuses a reload whose RPC certificate would cut the agent off from the servers.

Only the servers know whether they verify a client agent, and with which CAs, so it connects to them
with the new files. The reload succeeds if all servers accept them, and fails if all that respond
reject them. Otherwise, the agent tests the certificate against its own settings
(`trial_handshake.py`), as a server always does.
"""

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from svcmesh.errors import ConfigError
from svcmesh.net.rpc import Address, OutgoingTlsPolicy, RpcPool, RpcRefusedError
from svcmesh.net.tls.contexts import Contexts, TlsMaterial, outgoing_policy
from svcmesh.net.tls.settings import TlsSettings

CLOCK_SKEW_S_MAX: Final = 10.0
"""A reload waits this long for a certificate whose issuer's clock is ahead."""
CLOCK_MARGIN_S: Final = 0.1
"""OpenSSL reads a coarse clock, which can lag slightly."""

_REJECTIONS: Final = ("refused-by-peer", "hung-up", "own-expired")
"""The reason codes with which a connection fails if the server rejects this agent."""


async def check_reload(
    tls: TlsMaterial,
    settings: TlsSettings,
    prepared: Contexts,
    servers: Sequence[Address],
    *,
    uses_cert_file: bool,
) -> None:
    """Test the contexts that `tls.prepare(settings)` returned. `servers` are the live servers.

    `uses_cert_file` is False while RPC uses a certificate from `auto_encrypt` instead.

    Raises:
        ConfigError: Peers would reject the new certificate, although they accept the current one.
    """
    if prepared.trial is None or tls.is_current(prepared):
        return
    await _wait_until_valid(prepared)
    problem = ""
    if reason := tls.new_rejection(prepared):
        problem = f"agents with the same TLS settings would reject this agent, because {reason}"
    # Consul's servers may verify the certificate too, and cannot be asked in this way.
    if not (settings.is_server or settings.calls_consul):
        verdicts = await _verdicts(outgoing_policy(settings, prepared), servers)
        if verdicts == {True} or (verdicts == {False} and not uses_cert_file):
            return
        is_rejected = uses_cert_file and verdicts - {None} == {False}
        if is_rejected and True in await _verdicts(tls.outgoing_policy(), servers):
            problem = problem or "the servers reject this certificate"
    if problem:
        raise ConfigError(
            f"cert_file: {settings.internal_rpc.cert_file}: {problem}. Correct cert_file or "
            "ca_file, or restart the agent to use them anyway"
        )


async def _wait_until_valid(prepared: Contexts) -> None:
    for certificate in prepared.certificates:
        wait_s = (certificate.starts_utc - datetime.now(UTC)).total_seconds() + CLOCK_MARGIN_S
        if 0 < wait_s <= CLOCK_SKEW_S_MAX:
            await asyncio.sleep(wait_s)


async def _verdicts(policy: OutgoingTlsPolicy, servers: Sequence[Address]) -> set[bool | None]:
    """Return whether the servers accept this agent. None is a server that could not be asked."""
    pool = RpcPool(policy=policy)

    async def accepts(server: Address) -> bool | None:
        try:
            await pool.connect(server, datacenter="", round_trip_s=0.0)
        except RpcRefusedError as error:
            return False if error.reason in _REJECTIONS else None
        return True

    try:
        return set(await asyncio.gather(*map(accepts, servers)))
    finally:
        await pool.close()
