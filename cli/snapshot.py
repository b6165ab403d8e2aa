"""`svcmesh snapshot`: the whole consistent store as one file."""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from cli.client import READER, Client
from cli.errors import ApiError, CommandError, FlagError
from cli.flags import flag, only_argument
from cli.groups import Lazy, LazyGroup
from cli.output import say
from svcmesh.lib.golang.formats import os_reason

PATH: Final = "/v1/snapshot"
UNVERIFIED: Final = ".unverified"
"""What a file's name ends in until it is whole."""

snapshot: Final = LazyGroup(
    "snapshot",
    {"agent": Lazy("cli.snapshot_agent", "agent", "Save snapshots again and again")},
    purpose="Save, restore and inspect the state of the consistent store.",
)


@snapshot.subcommand("Save the consistent store to a file", arguments="FILE")
def save(args: tuple[str, ...], client: Client = READER) -> None:
    """Save everything in the consistent store as it is at one moment.

    The leader makes the snapshot; with -stale any server does, also when nobody leads. The file is
    checked before it takes the place of an older one.
    """
    index = save_archive(client, only_argument(args, "FILE"))
    say(f"Saved and verified snapshot to index {index}")


def save_archive(client: Client, name: str) -> int:
    """Save a snapshot to a file, which has it whole or is as it was; the snapshot's index.

    Raises:
        CommandError: There is none to be had, or the disk refuses.
    """
    unverified = Path(name + UNVERIFIED)
    try:
        with open(unverified, "wb", opener=_for_its_owner) as file:
            index = client.download(PATH, file)
            os.fsync(file.fileno())
    except ApiError as error:
        unverified.unlink(missing_ok=True)
        raise CommandError(f"Error saving snapshot: {error}") from None
    except OSError as error:
        with suppress(OSError):
            unverified.unlink()
        text = f"Error writing unverified snapshot file: open {unverified}: {os_reason(error)}"
        raise CommandError(text) from None
    # Imported here: nothing else of the command line needs it.
    from svcmesh.store.forwarding.archive import ArchiveError, verify_archive_untrusted

    try:
        with unverified.open("rb") as saved:
            verify_archive_untrusted(saved)
    except (ArchiveError, OSError) as error:
        raise CommandError(f"Error verifying snapshot file: {error}") from None
    try:
        unverified.replace(name)
    except OSError as error:
        text = f'Error renaming "{unverified}" to "{name}": rename {unverified} {name}'
        raise CommandError(f"{text}: {os_reason(error)}") from None
    return index


@snapshot.subcommand("Restore the consistent store from a file", arguments="FILE")
def restore(
    args: tuple[str, ...],
    client: Client = READER,
    skip: tuple[str, ...] = flag(
        "Of a snapshot of Consul's, leave out what is refused of this kind. Can be repeated; the "
        "refusal names the kinds.",
        "kind",
    ),
) -> None:
    """Replace everything in the consistent store by what is in a file.

    All servers do so at one place in their log. Sessions and locks are those of the file as well.
    So are tokens: those that were revoked since are listed, since they let somebody in again.

    FILE may also be what `consul snapshot save` wrote. `svcmesh snapshot inspect` says beforehand
    what of it has no place here.
    """
    # Imported here: nothing else of the command line needs it.
    from svcmesh.store.forwarding.archive import is_consuls_untrusted

    name, client = only_argument(args, "FILE"), client
    try:
        with Path(name).open("rb") as file:
            if not Path(name).is_file():
                # The upload needs the size in advance, and a device may never end.
                raise CommandError(f"Error opening snapshot file: {name} is not a regular file")
            is_consuls = is_consuls_untrusted(file)
            if skip and not is_consuls:
                raise FlagError("-skip is for snapshots of Consul's, and this is none")
            before = _tokens(client)
            file.seek(0)
            notes = client.upload(PATH, file, [("skip", kind) for kind in skip])
    except ApiError as error:
        raise CommandError(f"Error restoring snapshot: {error}") from None
    except OSError as error:
        raise _cannot_open(name, error) from None
    say(f"Restored snapshot\n{notes}".rstrip())
    if before is not None:
        after = _tokens(client)
        # This store never had the tokens of another program: they were not revoked.
        _show_returned((after or {}) if is_consuls else before, after)


def _tokens(client: Client) -> dict[str, str] | None:
    """Descriptions of all tokens, by accessor; None if there are none, or not for us to see."""
    try:
        return {one["AccessorID"]: one["Description"] for one in client.get("/v1/acl/tokens")}
    except ApiError:
        return None


def _show_returned(before: Mapping[str, str], after: Mapping[str, str] | None) -> None:
    if after is None:
        say(
            "Its tokens count now, and yours is none of them. Use a management token from when it "
            "was saved; without one, `svcmesh acl bootstrap` says how to make another"
        )
        return
    for accessor in sorted(after.keys() - before.keys()):
        description = f" ({after[accessor]})" if after[accessor] else ""
        say(f"Token {accessor}{description} was revoked since, and lets somebody in again")


@snapshot.subcommand("Show what is in a snapshot file", arguments="FILE")
def inspect(args: tuple[str, ...]) -> None:
    """Show of when a snapshot file is, and what it holds. The file is checked whole."""
    from svcmesh.errors import DecodeError
    from svcmesh.store.forwarding.archive import ArchiveError, count_state, read_archive_untrusted

    name = only_argument(args, "FILE")
    left_out, notes = list[str](), list[str]()
    try:
        with Path(name).open("rb") as file, read_archive_untrusted(file) as archive:
            meta = archive.meta
            if meta.is_ours:
                counts = count_state(archive.state())
            else:
                from svcmesh.migration.snapshot.inspection import count_untrusted

                counts, left_out, notes = count_untrusted(archive)
    except (ArchiveError, DecodeError) as error:
        raise CommandError(f"Error verifying snapshot: {error}") from None
    except IsADirectoryError:
        text = f"failed to decompress snapshot: read {name}: is a directory"
        raise CommandError(f"Error verifying snapshot: {text}") from None
    except OSError as error:
        raise _cannot_open(name, error) from None
    for label, value in (
        ("ID", meta.id), ("Size", meta.size_bytes), ("Index", meta.index), ("Term", meta.term),
        ("Version", meta.version),
    ):  # fmt: skip
        say(f"{label:<13}{value}")
    say()
    if counts:
        _show_counts(counts)
    if left_out:
        say(f"\nHas no place in svcmesh and is left out: {', '.join(left_out)}")
    for note in notes:
        say(f"\n{note[0].upper()}{note[1:]}")


def _show_counts(counts: Sequence[tuple[str, int, int]]) -> None:
    width = max(len(kind) for kind, _, _ in counts) + 2
    say(f"{'Type':<{width}}{'Count':>9}{'Bytes':>13}")
    for kind, count, size_bytes in counts:
        say(f"{kind:<{width}}{count:>9}{size_bytes:>13}")


def _cannot_open(name: str, error: OSError) -> CommandError:
    return CommandError(f"Error opening snapshot file: open {name}: {os_reason(error)}")


def _for_its_owner(path: str, flags: int) -> int:
    """Open a file that only its owner can read: every key of the store is in it."""
    return os.open(path, flags, 0o600)
