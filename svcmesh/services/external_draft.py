"""Tracks uncommitted changes to an external node. Nothing is written to the catalog."""

from collections.abc import Mapping
from typing import Final

from svcmesh.catalog.records import CheckRecord, Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.view.rows import CheckRow, NodeRow, ServiceRow

_TOUCHED: Final = -1
"""The index of a record that an earlier operation drafted. No client can have read it yet."""

WrittenRecord = NodeRecord | ServiceRecord | CheckRecord
ItemKey = tuple[Kind, str]
"""A record's kind and ID. The ID of the node record is empty."""


class NodeDraft:
    """A node's catalog records, overlaid with uncommitted changes.

    Rows are read on demand, because a node may have thousands.
    """

    def __init__(self, row: NodeRow | None) -> None:
        self._rows: dict[Kind, Mapping[str, NodeRow | ServiceRow | CheckRow]] = {}
        if row is not None:
            self._rows = {Kind.NODE: {"": row}, Kind.SERVICE: row.services, Kind.CHECK: row.checks}
        self._checks_of = {} if row is None else row.checks_by_service
        self._drafted: dict[ItemKey, WrittenRecord | None] = {}
        """Uncommitted records. None marks a deletion."""

    @property
    def record(self) -> NodeRecord | None:
        """The record of the node itself, or None if it does not exist."""
        found, _ = self.find((Kind.NODE, ""))
        return found if isinstance(found, NodeRecord) else None

    def has_id(self, node_id: str) -> bool:
        return self.record is not None and self.record.id == node_id

    def find(self, key: ItemKey) -> tuple[WrittenRecord | None, int]:
        """Return a record and its modify index, or `(None, 0)` if it does not exist.

        The index of an uncommitted record is -1.
        """
        if key in self._drafted:
            record = self._drafted[key]
            return record, 0 if record is None else _TOUCHED
        kind, id_ = key
        row = self._rows.get(kind, {}).get(id_)
        return (None, 0) if row is None or row.record is None else (row.record, row.modify_index)

    def put(self, key: ItemKey, record: WrittenRecord) -> None:
        """Add or replace a record in the draft."""
        self._drafted[key] = record

    def withdraw(self, key: ItemKey) -> tuple[ItemKey, ...]:
        """Delete a record from the draft, with a service's checks or all records of a node.

        Return the keys of the deleted records. `key` is included even if the record is missing,
        because another agent may have written it.
        """
        kind, id_ = key
        keys = [key]
        if kind is Kind.SERVICE:
            known = [(Kind.CHECK, check.record.id) for check in self._checks_of.get(id_, ())]
            checks = dict.fromkeys([*known, *self._drafted])
            keys = [*(item_key for item_key in checks if self._is_of(item_key, id_)), key]
        elif kind is Kind.NODE:
            keys = [*self._keys(Kind.CHECK), *self._keys(Kind.SERVICE), key]
        deleted = tuple(each for each in keys if each == key or self.find(each)[0] is not None)
        self._drafted |= dict.fromkeys(deleted)
        return deleted

    def _keys(self, kind: Kind) -> list[ItemKey]:
        rows = [(kind, id_) for id_ in self._rows.get(kind, {})]
        return [*dict.fromkeys(rows + [key for key in self._drafted if key[0] is kind])]

    def _is_of(self, check: ItemKey, service_id: str) -> bool:
        record, _ = self.find(check)
        return isinstance(record, CheckRecord) and record.service_id == service_id
