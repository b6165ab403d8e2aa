"""Counts the records in a Consul snapshot by type, for `snapshot inspect`."""

from svcmesh.errors import DecodeError
from svcmesh.migration.snapshot.conversion import convert_untrusted
from svcmesh.migration.snapshot.kinds import is_omitted, name_of
from svcmesh.migration.snapshot.stream import read_untrusted
from svcmesh.store.forwarding.archive import ArchiveError, SnapshotArchive

Counts = list[tuple[str, int, int]]


def count_untrusted(given: SnapshotArchive) -> tuple[Counts, list[str], list[str]]:
    """Summarize a Consul snapshot by counting its records and trying to convert it.

    Return three lists: (name, count, total bytes) for each record type, the names of the types that
    a restore omits, and the conversion's warnings and errors.

    Raises:
        ArchiveError: The snapshot is unreadable.
        OSError: A file operation failed.
    """
    found: dict[str, tuple[int, int]] = {}
    left_out: dict[str, None] = {}
    try:
        for record in read_untrusted(given.file()):
            if (name := name_of(record)) is not None:
                count, size_bytes = found.get(name, (0, 0))
                found[name] = count + 1, size_bytes + record.size_bytes
                if is_omitted(record):
                    left_out[name] = None
    except DecodeError as error:
        raise ArchiveError(f"failed to read snapshot file: {error}") from error
    notes = list[str]()
    try:
        convert_untrusted(given, note=notes.append).close()
    except ArchiveError as error:
        notes.append(str(error))
    return [(name, *numbers) for name, numbers in found.items()], list(left_out), notes
