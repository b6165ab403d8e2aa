"""The node, service and check operations of `/v1/txn`. Writes apply to external nodes only.

`CatalogDraft` validates each operation against the catalog as modified by the preceding ones, and
returns the changes without writing them. The catalog has no leader, so validation uses this agent's
replica, and another agent may write concurrently.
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
from svcmesh.services.definitions.optional_fields import read_locality
from svcmesh.services.external import completed_node, require_external_node
from svcmesh.services.external_draft import ItemKey, NodeDraft, WrittenRecord

READ: Final = "get"
VERBS: Final = frozenset({"set", "cas", "get", "delete", "delete-cas"})

NodeKind = Literal[Kind.NODE, Kind.SERVICE, Kind.CHECK]
"""The kinds of catalog record that a transaction can operate on."""

KINDS: Final[dict[str, NodeKind]] = {
    "node": Kind.NODE,
    "service": Kind.SERVICE,
    "check": Kind.CHECK,
}
"""Record kinds by the lowercase name of the operation's JSON field."""


class Operation(Struct, frozen=True):
    """A decoded node, service or check operation of a transaction."""

    verb: str
    kind: NodeKind
    node: str = ""
    node_id: str = ""
    """Identifies the node if `node` is empty."""
    id: str = ""
    """The service ID or check ID."""
    index: int = 0
    record: WrittenRecord | None = None
    """The record to write. None for reads and deletions."""
    problem: str = ""
    """A validation error found during parsing, or "" if there is none."""

    @property
    def key(self) -> ItemKey:
        """The key of the record that the operation reads, writes or deletes."""
        return self.kind, self.id


class CatalogStep(Struct, frozen=True):
    """The outcome of a transaction operation: records to write, delete and return."""

    node: str
    bodies: tuple[Body, ...] = ()
    keys: tuple[ItemKey, ...] = ()
    shows: ItemKey | None = None


def parse_operation(kind: NodeKind, value: object) -> Operation:
    """Parse the `Node`, `Service` or `Check` object of a transaction operation.

    Raises:
        FieldError: `value` cannot be decoded.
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
                    # As in Consul, a transaction does not infer a missing check type.
                    record = parse_check(inner, of_node, infers_type=False)
                    item_id = record.id
                else:
                    check_id, named = inner.string("CheckID"), inner.string("Name")
                    # As in Consul, `Name` can substitute for `CheckID`, except in a read.
                    item_id = check_id or ("" if verb == READ else named)
    except RegistrationError as error:
        return Operation(verb, kind, problem=str(error))
    return Operation(verb, kind, of_node, node_id, item_id, index, record if writes else None)


def node_name(operation: Operation, view: CatalogView) -> str:
    """Return the name of the node that an operation targets, or "" if it is unknown."""
    if operation.node or not operation.node_id:
        return operation.node
    wanted = operation.node_id.lower()
    return next((row.name for row in view.nodes() if row.id == wanted), "")


class CatalogDraft:
    """The catalog as modified by a transaction's operations so far, without committing them."""

    def __init__(self, view: CatalogView) -> None:
        self._view = view
        self._nodes: dict[str, NodeDraft] = {}

    def apply(self, operation: Operation) -> CatalogStep:
        """Validate an operation, apply it to the draft, and return the resulting changes.

        Raises:
            RegistrationError: The operation fails. The draft is unchanged.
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
        require_external_node(name, self._view)
        # As in Consul, `delete-cas` of a missing record fails for every index.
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

    def _require_unused(self, node_id: str) -> None:
        # Differs from Consul, which renames the other node.
        names = [*self._view.external_nodes_with(node_id), *self._nodes]
        if any(self._node(name).has_id(node_id) for name in names):
            raise RegistrationError(f'Node ID "{node_id}" belongs to another node: delete it first')

    def _completed(self, record: WrittenRecord, name: str, node: NodeDraft) -> WrittenRecord:
        """Fill in what a record inherits from its node or service."""
        if isinstance(record, NodeRecord):
            record = completed_node(record, node, self._view)
            if record.id and not node.has_id(record.id):
                self._require_unused(record.id)
            return record
        if node.record is None:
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
        # Clients echo this field from earlier reads. The local datacenter replaces it later.
        datacenter=fields.string("Datacenter"),
        tagged_addresses=fields.strings_map("TaggedAddresses"),
        meta=fields.strings_map("Meta"),
        id=parse_node_id(fields.string("ID")),
        given_empty=given_empty,
        locality=read_locality(fields),
    )
    fields.skip("CreateIndex", "ModifyIndex")
    fields.finish()
    return record
