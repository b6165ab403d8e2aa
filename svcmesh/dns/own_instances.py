"""A syncing agent's own instances, which the server that answers DNS for it may not know yet.

They can change which stage of a routing policy applies, so the agent sends their records to the
server. The server uses them for that one lookup.
"""

from collections.abc import Iterable, Sequence
from itertools import chain

from msgspec.structs import replace

from svcmesh.catalog.records import Body, HealthStatus, Kind, NodeId
from svcmesh.catalog.replica.bodies import body_key, decode_body_untrusted, encode_body
from svcmesh.catalog.replica.changes import NodeBound, OwnNode, RecordChanged
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.dns.remote_codec import PackedRecord


def pack_rows(rows: Sequence[ServiceRow]) -> tuple[PackedRecord, ...]:
    """Encode the records that decide whether instances of one node are selected."""
    node = rows[0].node
    checks = (one.record for one in chain(node.node_checks, *(row.checks for row in rows)))
    bodies: list[Body] = [node.body, *(row.record for row in rows)]
    bodies += (replace(one, output="") for one in checks if one.status != HealthStatus.PASSING)
    return tuple((Kind(body_key(one).kind), body_key(one).id, encode_body(one)) for one in bodies)


def view_of_untrusted(node: str, records: Iterable[PackedRecord]) -> CatalogView:
    """Return a catalog that has only `node`, with those of `records` that are valid."""
    node_id = NodeId(node)
    view = CatalogView(local_node_id=node_id, datacenter="", index_start=1)
    view.apply(NodeBound(node_id, node, is_alive=True))
    for kind, record_id, raw in records:
        if (body := decode_body_untrusted(kind, record_id, raw)) is not None:
            view.apply(RecordChanged(OwnNode(node_id), kind, record_id, None, body))
    return view
