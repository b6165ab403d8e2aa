"""What is in a snapshot of Consul's, by kind, before anything is done with it."""

from svcmesh.errors import DecodeError
from svcmesh.migration.snapshot.conversion import convert_untrusted
from svcmesh.migration.snapshot.kinds import is_left_out, name_of
from svcmesh.migration.snapshot.stream import read_untrusted
from svcmesh.store.forwarding.archive import ArchiveError, SnapshotArchive

Counts = list[tuple[str, int, int]]


def count_untrusted(given: SnapshotArchive) -> tuple[Counts, list[str], list[str]]:
    """Kinds with how many there are and their bytes; those that are left out; sentences.

    These say what will not be as it was, and what is in the way.

    Raises:
        ArchiveError: It cannot be read.
        OSError: The disk refuses.
    """
    found: dict[str, tuple[int, int]] = {}
    left_out: dict[str, None] = {}
    try:
        for record in read_untrusted(given.file()):
            if (name := name_of(record)) is not None:
                count, size_bytes = found.get(name, (0, 0))
                found[name] = count + 1, size_bytes + record.size_bytes
                if is_left_out(record):
                    left_out[name] = None
    except DecodeError as error:
        raise ArchiveError(f"failed to read snapshot file: {error}") from error
    notes = list[str]()
    try:
        convert_untrusted(given, note=notes.append).close()
    except ArchiveError as error:
        notes.append(str(error))
    return [(name, *numbers) for name, numbers in found.items()], list(left_out), notes
