"""Operations of `/v1/txn` on the catalog: Consul's verbs, on nodes without an agent.

`CatalogDraft` checks one operation after the other against the catalog as those before it leave it,
and notes what to publish; nothing is written here. The catalog has no leader: what is checked is
this agent's copy, and another agent may write in between.
"""

from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import Body, Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import replication_problem
from svcmesh.catalog.view.view import CatalogView
from svcmesh.lib.golang.json_fields import JsonFields
from svcmesh.services.definitions.external import (
    RegistrationError,
    check_service_meta,
    parse_check,
    parse_node_id,
    parse_service,
    read_empty_maps,
)
from svcmesh.services.external import refuse_agents
from svcmesh.services.external_draft import ItemKey, NodeDraft, WrittenRecord

READ: Final = "get"
VERBS: Final = frozenset({"set", "cas", "get", "delete", "delete-cas"})

NodeKind = Literal[Kind.NODE, Kind.SERVICE, Kind.CHECK]
"""Kinds of records that belong to a node: a transaction is about no others."""

KINDS: Final[dict[str, NodeKind]] = {
    "node": Kind.NODE,
    "service": Kind.SERVICE,
    "check": Kind.CHECK,
}
"""What operations are on, by the name of their field in lower case."""


class Operation(Struct, frozen=True):
    """One operation, decoded. `record` holds no more than the verb needs."""

    verb: str
    kind: NodeKind
    node: str = ""
    node_id: str = ""
    """Says which node is meant, when `node` is empty."""
    id: str = ""
    """Of the service or check."""
    index: int = 0
    record: WrittenRecord | None = None
    """What to write; None for verbs that do not."""
    problem: str = ""
    """Why it is refused, whatever the catalog holds."""

    @property
    def key(self) -> ItemKey:
        """The record that it reads, writes or deletes."""
        return self.kind, self.id


class CatalogStep(Struct, frozen=True):
    """What an operation comes to: records to publish or to withdraw, and one to show."""

    node: str
    bodies: tuple[Body, ...] = ()
    keys: tuple[ItemKey, ...] = ()
    shows: ItemKey | None = None


def parse_operation(kind: NodeKind, value: object) -> Operation:
    """Read what an operation's `Node`, `Service` or `Check` holds.

    Raises:
        FieldError: It cannot be decoded.
    """
    fields = JsonFields(value)
    verb = fields.string("Verb")
    name = kind.name.capitalize()
    of_node = fields.string("Node") if kind is Kind.SERVICE else ""
    inner = JsonFields(fields.raw(name))
    fields.finish()
    index = inner.integer("ModifyIndex")
    writes = verb in ("set", "cas")
    if verb not in VERBS:
        return Operation(verb, kind, problem=f'unknown {name} verb "{verb}"')
    record: WrittenRecord | None = None
    node_id = item_id = ""
    try:
        match kind:
            case Kind.NODE:
                record = _node(inner)
                of_node, node_id = record.name, record.id
            case Kind.SERVICE if verb == READ:
                item_id = inner.string("ID")
            case Kind.SERVICE:
                record = parse_service(inner)
                item_id = record.id
            case Kind.CHECK:
                of_node = inner.string("Node")
                if writes:
                    # As in Consul: a registration finds the type that is not given, this does not.
                    record = parse_check(inner, of_node, finds_type=False)
                    item_id = record.id
                else:
                    check_id, named = inner.string("CheckID"), inner.string("Name")
                    # As in Consul: a write may give the name only, a read may not.
                    item_id = check_id or ("" if verb == READ else named)
    except RegistrationError as error:
        return Operation(verb, kind, problem=str(error))
    return Operation(verb, kind, of_node, node_id, item_id, index, record if writes else None)


def node_name(operation: Operation, view: CatalogView) -> str:
    """The name of the node that an operation means; empty: there is none."""
    if operation.node or not operation.node_id:
        return operation.node
    wanted = operation.node_id.lower()
    return next((row.name for row in view.nodes() if row.id == wanted), "")


class CatalogDraft:
    """The catalog as the operations so far would leave it."""

    def __init__(self, view: CatalogView) -> None:
        self._view = view
        self._nodes: dict[str, NodeDraft] = {}

    def take(self, operation: Operation) -> CatalogStep:
        """Check one operation, and see what it comes to.

        Raises:
            RegistrationError: It fails, in Consul's words. The draft is as before.
        """
        if operation.problem:
            raise RegistrationError(operation.problem)
        verb, key, name = operation.verb, operation.key, node_name(operation, self._view)
        node = self._node(name)
        found, index = node.find(key)
        what = f'node "{name}"'
        if operation.kind is not Kind.NODE:
            what = f'{operation.kind.name.lower()} "{operation.id}" on {what}'
        if verb == READ:
            if found is None:
                raise RegistrationError(f"{what} doesn't exist")
            return CatalogStep(name, shows=key)
        if not name:
            raise RegistrationError("Must provide node")
        refuse_agents(name, self._view)
        # As in Consul: of what is not there no index is the right one to delete it by.
        if (verb == "cas" and index != operation.index) or (
            verb == "delete-cas" and (found is None or index != operation.index)
        ):
            doing = "delete" if operation.record is None else "set"
            raise RegistrationError(f"failed to {doing} {what}, index is stale")
        if operation.record is None:
            return CatalogStep(name, keys=node.withdraw(key))
        record = self._completed(operation.record, name, node)
        if (problem := replication_problem(record)) is not None:
            raise RegistrationError(f"a record {problem}")
        node.put(key, record)
        return CatalogStep(name, bodies=(record,), shows=key)

    def _node(self, name: str) -> NodeDraft:
        key = name.lower()
        if key not in self._nodes:
            self._nodes[key] = NodeDraft(self._view.node(name) or self._view.external_node(name))
        return self._nodes[key]

    def _completed(self, record: WrittenRecord, name: str, node: NodeDraft) -> WrittenRecord:
        """Fill in what a record inherits from its node or service."""
        own, _ = node.find((Kind.NODE, ""))
        if isinstance(record, NodeRecord):
            if record.id and self._view.has_agent(record.id):
                raise RegistrationError(f'Node ID "{record.id}" is reserved by an agent')
            # A coordinate comes by another way, and stays.
            kept = own.coordinate if isinstance(own, NodeRecord) else None
            return replace(record, datacenter=self._view.datacenter, coordinate=kept)
        if own is None:
            raise RegistrationError("Missing node registration")
        if isinstance(record, ServiceRecord):
            check_service_meta(record, name)
        elif record.service_id:
            service, _ = node.find((Kind.SERVICE, record.service_id))
            if not isinstance(service, ServiceRecord):
                raise RegistrationError("Missing service registration")
            return replace(record, service_name=service.name, service_tags=service.tags)
        return record


def _node(fields: JsonFields) -> NodeRecord:
    given_empty = read_empty_maps(fields, meta="Meta", tagged_addresses="TaggedAddresses")
    record = NodeRecord(
        name=fields.string("Node"),
        address=fields.string("Address"),
        # Always ours; said with every record that a client has read before.
        datacenter=fields.string("Datacenter"),
        tagged_addresses=fields.strings_map("TaggedAddresses"),
        meta=fields.strings_map("Meta"),
        id=parse_node_id(fields.string("ID")),
        given_empty=given_empty,
    )
    fields.skip("CreateIndex", "ModifyIndex")
    fields.finish()
    return record
