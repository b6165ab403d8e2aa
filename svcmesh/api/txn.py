"""`/v1/txn`: several operations on keys and on the catalog, all of them or none.

The catalog is replicated without a leader, so it cannot be changed together with keys: every
operation on it is checked first, then those on keys are committed as one, then the catalog is
written. What may come in between is in `docs/api.md`.
"""

import asyncio
from collections.abc import Sequence
from itertools import islice
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, ValidationError, convert
from msgspec.structs import astuple

from svcmesh.acl.authorizer import Resource
from svcmesh.acl.resolver import DENIED
from svcmesh.api.common.consistent import session_problem
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.external import publish, withdraw
from svcmesh.api.common.key_txn import (
    GET_OR_EMPTY,
    KeyOperation,
    KeysDone,
    Problems,
    result_count,
    run_keys,
)
from svcmesh.api.common.permissions import asks
from svcmesh.api.common.readiness import contact, contact_headers, contact_json, whole_catalog
from svcmesh.api.common.rows import check_json, node_json, node_service_json
from svcmesh.api.common.txn_permissions import judge_operations, result_test
from svcmesh.api.components import AgentComponents, Call
from svcmesh.api.kv import entry_json
from svcmesh.catalog.records import Kind
from svcmesh.catalog.view.view import CatalogView
from svcmesh.lib.golang.formats import decode_base64
from svcmesh.lib.golang.json_fields import DecodeOptions, FieldError, JsonFields, json_kind
from svcmesh.net.http.bodies import read_json
from svcmesh.net.http.lists import Rows
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.services.definitions.external import RegistrationError
from svcmesh.services.external_txn import (
    KINDS,
    READ,
    CatalogDraft,
    CatalogStep,
    Operation,
    parse_operation,
)
from svcmesh.store.state import WRITES, KvEntry

OPERATIONS_MAX: Final = 128
NO_KEY: Final = "Must provide key"
FOREIGN: Final = ("session", "intention")
PARSE_FAILED: Final = "Failed to parse body"
_FORM: Final = DecodeOptions(failed=PARSE_FAILED)

_Unsigned = Annotated[int, Meta(ge=0, le=2**63 - 1)]


class _KeyFields(Struct, forbid_unknown_fields=True):
    # In the order of `KeyOperation`.
    Verb: str = ""
    Key: str = ""
    Value: bytes = b""
    Flags: _Unsigned = 0
    Index: _Unsigned = 0
    Session: str = ""


class _OnKeys(Struct, forbid_unknown_fields=True):
    """An operation as nearly everybody writes it; others are as good and take ten times as long."""

    KV: _KeyFields


def add_routes(endpoints: Endpoints) -> None:
    """Add this area's endpoints."""
    asked = asks(Resource.KEY, Resource.NODE, Resource.SERVICE)
    endpoints.add("PUT", "/v1/txn", run, asked, DcForwarding.ANY, body_max=_body_bytes_max)


def _body_bytes_max(parts: AgentComponents) -> int:
    limits = parts.config.limits
    return max(limits.txn_max_req_len, limits.kv_max_value_size)


async def run(call: Call) -> Response:
    """Run a transaction; 409 with the operations that failed when nothing was done."""
    value_bytes_max = call.parts.config.limits.kv_max_value_size
    asked = _operations(await read_json(call.request, failed=PARSE_FAILED), value_bytes_max)
    numbers_asked, refused = judge_operations(call, asked)
    if refused:
        errors = [{"OpIndex": number, "What": DENIED} for number in refused]
        return await json_response(call, {"Results": None, "Errors": errors}, status=409)
    operations = [asked[number] for number in numbers_asked]
    if any(isinstance(each, Operation) for each in operations):
        await whole_catalog(call)
    steps, problems = _draft(operations, call.parts.view)
    only_reads = all(_is_read(each) for each in operations)
    has_leader, last_contact_ms, _ = contact(call)
    done = KeysDone(has_leader=has_leader, last_contact_ms=last_contact_ms)
    results: Sequence[object] | None = None
    if not any(what == NO_KEY for _, what in problems):
        carrying = _carry_out(call, operations, steps, problems, done)
        # Keys are written as one. Nobody who hangs up keeps the catalog from following them.
        is_one = only_reads or not steps
        done, results = await (carrying if is_one else asyncio.shield(carrying))
        numbers = [n for n, each in enumerate(operations) if isinstance(each, list)]
        problems = sorted([*problems, *((numbers[n], what) for n, what in done.problems)])
    headers, more = dict[str, str](), dict[str, object]()
    if only_reads:
        headers = contact_headers(done.has_leader, done.last_contact_ms)
        more = contact_json(done.has_leader, done.last_contact_ms, consistency="")
    head = {
        "Errors": [{"OpIndex": numbers_asked[n], "What": what} for n, what in problems] or None,
        **more,
    }
    value: object = {"Results": None, **head}
    if results is not None:
        value = Rows(results, _result_json, keep=result_test(call), head=head, name="Results")
    return await json_response(call, value, headers, 409 if problems else 200)


def _draft(
    operations: Sequence[KeyOperation | Operation], view: CatalogView
) -> tuple[dict[int, CatalogStep], Problems]:
    """What the operations on the catalog come to, by number, and which fail beforehand."""
    draft = CatalogDraft(view)
    steps, problems = dict[int, CatalogStep](), Problems()
    for number, operation in enumerate(operations):
        if isinstance(operation, Operation):
            try:
                steps[number] = draft.take(operation)
            except RegistrationError as error:
                problems.append((number, str(error)))
        elif problem := _key_problem(operation):
            problems.append((number, problem))
    return steps, problems


def _key_problem(operation: KeyOperation) -> str | None:
    """Why an operation on keys cannot be done, whatever the keys are."""
    verb, key, *_, session_id = operation
    if not key and verb != "delete-tree":
        return NO_KEY
    return session_problem(session_id) if verb == "lock" else None


async def _carry_out(
    call: Call,
    operations: Sequence[KeyOperation | Operation],
    steps: dict[int, CatalogStep],
    problems: Problems,
    done: KeysDone,
) -> tuple[KeysDone, Sequence[object] | None]:
    """Commit the keys, then write the catalog; neither when anything is refused.

    The keys are tried in any case, to tell all that is wrong.
    """
    wrong = {number for number, _ in problems}
    keys = [(number, each) for number, each in enumerate(operations) if isinstance(each, list)]
    if keys or not operations:
        refused = [place for place, (number, _) in enumerate(keys) if number in wrong]
        tried = [each for _, each in keys]
        done = await run_keys(call, tried, refused=refused, fails=len(wrong) > len(refused))
    if done.problems or problems:
        return done, None
    return done, await _results(call, operations, steps, done) if steps else done.results


async def _results(
    call: Call,
    operations: Sequence[KeyOperation | Operation],
    steps: dict[int, CatalogStep],
    done: KeysDone,
) -> list[object]:
    """Write the catalog; what the operations give, in their order, for `_result_json`."""
    of_keys = iter(done.results)
    singles = sum(result_count(each) or 0 for each in operations if isinstance(each, list))
    shown: list[object] = []
    with call.parts.view.one_step():
        for number, operation in enumerate(operations):
            if isinstance(operation, list):
                count = result_count(operation)
                # The rest, for the one that gives any number.
                count = len(done.results) - singles if count is None else count
                shown += islice(of_keys, count)
            else:
                shown += _apply(call, steps[number])
    await asyncio.shield(call.parts.catalog.saved())
    return shown


def _result_json(one: Any) -> object:  # noqa: ANN401 -- see below
    # A record of the catalog as it is shown, or an entry of a key as the store gave it.
    if isinstance(one, dict):
        return one
    packed, with_value = one
    return {"KV": entry_json(KvEntry(*packed), with_value=with_value)}


def _apply(call: Call, step: CatalogStep) -> list[object]:
    parts = call.parts
    if step.bodies:
        publish(parts.catalog, step.node, step.bodies)
    if step.keys:
        withdraw(parts.catalog, step.node, step.keys)
    return [] if step.shows is None else _shown(parts.view, step.node, *step.shows)


def _shown(view: CatalogView, node: str, kind: Kind, record_id: str) -> list[object]:
    """A record as transactions show it: unlike elsewhere, no tags are null."""
    row = view.node(node)
    if row is None:
        return []
    match kind:
        case Kind.NODE:
            return [{"Node": node_json(row)}]
        case Kind.SERVICE if (service := row.services.get(record_id)) is not None:
            tags = service.record.tags or None
            return [{"Service": {**node_service_json(service), "Tags": tags}}]
        case Kind.CHECK if (check := row.checks.get(record_id)) is not None:
            tags = check.record.service_tags or None
            return [{"Check": {**check_json(check), "ServiceTags": tags}}]
    return []


def _is_read(operation: KeyOperation | Operation) -> bool:
    if isinstance(operation, Operation):
        return operation.verb == READ
    return operation[0] not in WRITES


def _operations(body: object, value_bytes_max: int) -> list[KeyOperation | Operation]:
    """Operations, on keys as the state machine takes them.

    Raises:
        ApiError: 400 for what is none, 413 for too many.
    """
    if body is None:
        return []
    if not isinstance(body, list):
        target = "Go value of type api.TxnOps"
        raise ApiError(
            400, f"{PARSE_FAILED}: json: cannot unmarshal {json_kind(body)} into {target}"
        )
    if len(body) > OPERATIONS_MAX:
        text = f"Transaction contains too many operations ({len(body)} > {OPERATIONS_MAX})"
        raise ApiError(413, text, bound="operations")
    operations = [
        operation
        for number, item in enumerate(body)
        if (operation := _operation(number, item, value_bytes_max)) is not None
    ]
    trees = [each for each in operations if isinstance(each, list) and each[0] == "get-tree"]
    if len(trees) > 1 and any(
        isinstance(each, Operation) or each[0] == GET_OR_EMPTY for each in operations
    ):
        # Their entries come as one list, in which nobody could find the place of the others.
        others = f"{GET_OR_EMPTY} or operations on the catalog"
        raise ApiError(400, f"at most one get-tree can be together with {others}")
    return operations


def _operation(number: int, item: object, value_bytes_max: int) -> KeyOperation | Operation | None:
    """An operation; None for an empty one, which Consul passes over.

    Raises:
        ApiError: 400 for what is none, 413 for a value that is too large.
    """
    try:
        keys = convert(item, _OnKeys).KV
    except ValidationError:
        operation = _other_operation(number, item)
    else:
        operation = list(astuple(keys))
    if isinstance(operation, list) and len(operation[2]) > value_bytes_max:
        size = len(operation[2])
        text = f"Value for key {operation[1]!r:.100} is too large ({size} bytes)"
        raise ApiError(413, text, bound="value")
    return operation


def _other_operation(number: int, item: object) -> KeyOperation | Operation | None:
    fields = JsonFields(item, _FORM)
    foreign = [fields.raw(name) for name in FOREIGN]
    records = [(kind, fields.raw(name)) for name, kind in KINDS.items()]
    keys = fields.nested("KV")
    fields.finish()
    operation = None if keys is None else _key_operation(keys)
    if any(value is not None for value in foreign):
        raise ApiError(400, f"operation {number}: expected one of KV, Node, Service, Check")
    for kind, value in records:
        if value is not None:
            try:
                return parse_operation(kind, value)
            except FieldError as error:
                raise ApiError(400, f"operation {number}: {error}") from error
    return operation


def _key_operation(fields: JsonFields) -> KeyOperation:
    text = fields.string("Value")
    try:
        value = decode_base64(text)
    except ValueError as error:
        raise FieldError(f"{PARSE_FAILED}: {error}") from error
    operation = [
        fields.string("Verb"), fields.string("Key"), value, fields.unsigned("Flags"),
        fields.unsigned("Index"), fields.string("Session"),
    ]  # fmt: skip
    for name in ("Namespace", "Partition"):
        if fields.string(name):
            raise FieldError(f"{PARSE_FAILED}: {name}: there are none")
    fields.finish()
    return operation
