"""The hash, size and time of receipt of a replicated record."""

from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey, entry_hashes

KEY = RecordKey("rack", "s", "web")


def test_hashes_match_earlier_releases_and_distinguish_a_tombstone_from_an_empty_body():
    entries = [Entry(KEY, 7, raw, None) for raw in (b"body", b"", None)]
    recorded = [0xB4475FD263C45ADE, 0x51A80733D790F6BD, 0x7E26CEC9E1C8F307]
    assert list(entry_hashes(Origin("n", 5), entries)) == recorded


def test_only_a_tombstone_records_its_time_of_receipt():
    record, tombstone = Entry(KEY, 7, b"body", None), Entry(KEY, 7, None, None)
    assert record.received(9.0) == record
    assert tombstone.received(9.0).received_at == 9.0


def test_size_includes_the_body_and_the_key():
    empty = Entry(RecordKey("", "s", ""), 7, None, None)
    assert Entry(KEY, 7, b"body", None).size_bytes - empty.size_bytes == len(
        "rack" + "web" + "body"
    )
