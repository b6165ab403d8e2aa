"""Gives handlers access to old and new values, and renders them as JSON."""

from collections.abc import Iterable
from functools import partial

from svcmesh.api.common.authorization import authorizer_of
from svcmesh.api.common.server_settings import has_key_list_policy
from svcmesh.api.components import Call
from svcmesh.catalog.history.edits import Edit
from svcmesh.diagnostics.history.store_edits import StoreEdits


def store_edits(call: Call) -> StoreEdits:
    """Return a reader of the changes to keys and intentions that the request's token may read."""
    needs_key_list = partial(has_key_list_policy, call)
    return StoreEdits(call.components.store, authorizer_of(call), needs_key_list=needs_key_list)


def edits_json(edits: Iterable[Edit]) -> list[dict[str, str]]:
    return [{"What": edit.field, "From": edit.old, "To": edit.new} for edit in edits]
