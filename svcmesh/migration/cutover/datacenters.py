"""Checks how the store cutover affects replication between a primary and its secondaries.

Consul and svcmesh do not replicate to each other. Between the cutovers of a primary and a secondary
datacenter, the secondary therefore receives no changes to ACLs, intentions or the CA.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Final

from svcmesh.errors import SvcmeshError
from svcmesh.lib.phrases import join_truncated
from svcmesh.migration.cutover.non_kv_records import Reads
from svcmesh.migration.cutover.preflight import NAMED_MAX
from svcmesh.migration.cutover.survey import AgentReport

NOT_REPLICATED: Final = "changes to ACLs, intentions, configuration entries and the mesh CA"


def wrong_primary(reports: Mapping[str, AgentReport], primary: str) -> Iterator[str]:
    """Yield a message if svcmesh servers would not replicate as the Consul servers do.

    `primary` is the Consul servers' primary datacenter, which may be their own.
    """
    wrong = sorted(
        node
        for node, report in reports.items()
        if report.is_server and report.primary_datacenter != primary
    )
    if wrong:
        yield (
            f"The Consul servers take ACLs and the mesh CA from {primary}: set "
            f'primary_datacenter = "{primary}" on {join_truncated(wrong, NAMED_MAX)}'
        )


async def secondary_notice(consul: Reads, primary: str, *, not_migrated: Collection[str]) -> str:
    """Return a progress line about a secondary's replication after its cutover.

    `not_migrated` are the datacenters in `consul.datacenters`. The primary's svcmesh servers cannot
    be queried, because servers join the WAN pool only after their own cutover.
    """
    if primary in not_migrated or await _runs_consul(consul, primary):
        return (
            f"Warning: the primary datacenter {primary} still runs Consul, and should be migrated "
            f"first. Until it is, {NOT_REPLICATED}, including revoked tokens, do not reach this "
            "datacenter"
        )
    return (
        f"No Consul leader responds in {primary}, so it is migrated or unreachable. After the "
        "cutover, run `svcmesh doctor` to confirm that this datacenter replicates from it"
    )


async def primary_notice(consul: Reads, datacenter: str) -> str | None:
    """Return a warning if other Consul datacenters may replicate from this one, or None.

    Raises:
        ConsulError: The datacenters cannot be listed.
    """
    listed = (await consul.get("/v1/catalog/datacenters")).value or ()
    if not (others := sorted({*listed} - {datacenter})):
        return None
    return (
        f"Warning: Consul is federated with {join_truncated(others, NAMED_MAX)}. Secondary "
        f"datacenters receive no {NOT_REPLICATED} until they are migrated too. Without "
        "acl.enable_token_replication, their Consul servers cannot resolve global tokens"
    )


async def _runs_consul(consul: Reads, datacenter: str) -> bool:
    """Return whether a Consul leader responds in `datacenter`. False does not rule one out."""
    try:
        return bool((await consul.get("/v1/status/leader", f"dc={datacenter}")).value)
    except SvcmeshError:
        return False
