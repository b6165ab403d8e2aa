"""Rejects registrations with fields that some agents of the datacenter cannot read yet.

Every agent serves the catalog from its own replica. An older agent stores and replicates fields
that it does not know, but its responses lack them.
"""

from collections.abc import Iterable
from typing import Final

from dnsserver.names import CONNECT
from svcmesh.api.components import Call
from svcmesh.catalog.records import Body, NodeRecord, QueryRecord, ServiceRecord
from svcmesh.cluster.lan.tags import has_older_catalog
from svcmesh.lib.phrases import join_truncated
from svcmesh.net.http.messages import ApiError
from svcmesh.services.definitions.placement import placement_json

NAMED_MAX: Final = 10
"""How many agents the error message lists."""


def require_readable(call: Call, records: Iterable[Body]) -> None:
    """Check that every live agent can read all the fields that `records` use.

    Raises:
        ApiError: 400, with the fields and the agents to upgrade.
    """
    used = dict.fromkeys(name for record in records for name in _new_fields(record))
    if not used:
        return
    members = call.components.lan.pool.gossip.members()
    if older := sorted(member.name for member in members if has_older_catalog(member)):
        upgrade = join_truncated(older, NAMED_MAX)
        raise ApiError(
            400, f"{', '.join(used)}: not every agent can read that yet. Upgrade {upgrade}"
        )


def _new_fields(record: Body) -> Iterable[str]:
    if isinstance(record, ServiceRecord):
        return placement_json(record)
    if isinstance(record, QueryRecord):
        return ("Connect",) if record.service.startswith(CONNECT) else ()
    return ("Locality",) if isinstance(record, NodeRecord) and record.locality else ()
