"""Lets the status of an external node's check overtake its long output. No I/O.

An agent holds back the long outputs of its own checks (`replica/sending/long_outputs.py`). It
cannot do that with an external record, which must be complete on disk when the write is
acknowledged. It therefore stores the whole record at once, and broadcasts a *short copy* ahead of
it.

The copy has the same timestamp as the record, and the preceding sequence number, which the writer
leaves unused. To other agents, it is an ordinary write that the whole record replaces. No write
sorts between the two, so both win or lose against the same writes.
"""

from collections import OrderedDict
from collections.abc import Iterable

from svcmesh.catalog.records import CheckRecord
from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.catalog.replica.entries import Entry, RecordKey
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Page
from svcmesh.catalog.replica.sending.long_outputs import has_long_output, shortened


class ShortCopies:
    """This agent's writes whose short copies have not been broadcast yet."""

    def __init__(self) -> None:
        self._entries: OrderedDict[RecordKey, Entry] = OrderedDict()
        """The whole records, in sequence order."""

    def add(self, entries: Iterable[Entry]) -> None:
        """Queue new writes. The sequence number before each of them must be unused."""
        for entry in filter(has_long_output, entries):
            self._entries[entry.key] = entry
            self._entries.move_to_end(entry.key)

    def take_pages(self, log: Log, *, through: int, bytes_max: int) -> list[Page]:
        """Remove the writes up to sequence `through`, and return a page for each one's copy.

        There is no page for a write that was replaced in `log`, or whose copy exceeds `bytes_max`.
        """
        pages: list[Page] = []
        while self._entries and next(iter(self._entries.values())).seq <= through:
            _, whole = self._entries.popitem(last=False)
            if log.has(whole.seq) and (copy := _short_copy(whole)).size_bytes <= bytes_max:
                after = copy.seq - 1
                pages.append(
                    Page(True, log.origin, log.base, log.floor, after, copy.seq, False, (copy,))
                )
        return pages


def _short_copy(whole: Entry) -> Entry:
    assert isinstance(whole.body, CheckRecord)
    check = shortened(whole.body)
    return Entry(whole.key, whole.seq - 1, encode_body(check), check, whole.clock)
