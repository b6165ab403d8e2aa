"""Selection of writes that get a short copy. `../test_short_copies.py` has the cluster tests."""

from svcmesh.catalog.replica.external.short_copies import ShortCopies
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.table import Table
from tests.svcmesh.catalog.replica.external.stores import entry, origin

LONG = "x" * 1000


def take(entries, *throughs, bytes_max=1000):
    """Queue the entries, and return the pages of one call of `take_pages` for each sequence."""
    copies, log = ShortCopies(), Log(origin("a"), table=Table(is_external=True))
    copies.add(entries)
    for one in entries:
        log.put(one)
    return [copies.take_pages(log, through=through, bytes_max=bytes_max) for through in throughs]


def test_current_long_output_gets_one_copy_that_covers_only_the_unused_sequence_number():
    entries = [entry("x", 2, LONG), entry("x", 4, LONG), entry("y", 5), entry("z", 7, LONG)]
    taken = take(entries, 4, 6, 7, 8)
    assert [[(one.after, one.entries[0].seq, one.through) for one in pages] for pages in taken] == [
        [(2, 3, 3)],
        [],
        [(5, 6, 6)],
        [],
    ]


def test_copy_is_sent_only_if_it_fits():
    entries = [entry("x", 2, LONG, clock=7)]
    [[page]] = take(entries, 2)
    (copy,) = page.entries
    assert (copy.clock, copy.size_bytes < len(LONG)) == (7, True)
    assert take(entries, 2, bytes_max=copy.size_bytes) == [[page]]
    assert take(entries, 2, bytes_max=copy.size_bytes - 1) == [[]]
