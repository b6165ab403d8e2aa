"""The folder `raft` of a Consul server that does not run: what it knows when it starts again.

It starts with the latest snapshot in `snapshots/`, each a folder with the state and a `meta.json`
(hashicorp/raft, `FileSnapshotStore`), and goes on counting above its index. Entries of its log from
before are passed over. Blocking.
"""

import json
import os
import shutil
import time
from base64 import b64encode
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import chain
from pathlib import Path
from typing import IO, Any, Final

from msgspec import Struct

from svcmesh.errors import StorageError
from svcmesh.lib.disk.durable import fsync_folder
from svcmesh.migration.host.crc64 import fastest
from svcmesh.migration.host.handover import writing_below

FOLDER: Final = "raft"
NEW_LOG: Final = "wal"
"""Where later versions of Consul may keep their log, in which no index may be missing."""

PIECE_BYTES: Final = 1024 * 1024
_VOTER: Final = 0


class RaftState(Struct, frozen=True):
    """What is put there, besides the state itself."""

    index: int
    term: int
    voters: Mapping[str, str]
    """Addresses by id, of all servers."""


class RaftDir:
    """That of one server.

    | called | the server would start with |
    | --- | --- |
    | `put` | what was put; what it had itself is kept aside |
    | then `take_back` | what it had itself |
    | or `settle` | what was put, for good |
    | `leave_out` | nothing: it joins the others as a new one |

    All of them raise `StorageError` when the disk refuses.
    """

    def __init__(self, consul_dir: Path) -> None:
        self._folder = consul_dir / FOLDER
        self._snapshots = self._folder / "snapshots"
        self._before = self._folder / "snapshots-before-return"
        self._given = self._folder / "given-by-svcmesh"
        self._ahead = self._folder / "keys-of-svcmesh"

    @property
    def is_there(self) -> bool:
        """Whether Consul's agent here was a server."""
        return self._folder.is_dir()

    @property
    def is_given(self) -> bool:
        """Whether it would start with what was put there."""
        return self._given.exists()

    @property
    def refusal(self) -> str | None:
        """Why nothing can be put there; None: it can."""
        if (self._folder / NEW_LOG).exists():
            return (
                f"{self._folder / NEW_LOG}: Consul's server has a log of a later kind here, which "
                "cannot go on from a state of svcmesh's"
            )
        return None

    def keep_ahead(self, keys: Iterable[bytes]) -> None:
        """Have most of a state there before the rest is put, which is quick then."""
        with self._writing():
            self._ahead.unlink(missing_ok=True)
            self._ahead.touch(0o600)
            with self._ahead.open("wb") as file:
                file.writelines(keys)

    def _kept(self, gone: Iterable[list[int]]) -> Iterator[bytes]:
        """What was kept, if anything was, without what stands at some places."""
        if not self._ahead.exists():
            return
        with self._ahead.open("rb") as file:
            size_bytes = self._ahead.stat().st_size
            for start, end in [*sorted(gone), (size_bytes, size_bytes)]:
                while (left := start - file.tell()) > 0:
                    if not (piece := file.read(min(left, PIECE_BYTES))):
                        raise StorageError(f"{self._ahead} is cut short")
                    yield piece
                file.seek(end)

    def put(
        self,
        state: Iterable[bytes],
        about: RaftState,
        gone: Iterable[list[int]] = (),
    ) -> None:
        """Have the server start with a state, and with no other.

        What was kept belongs to it, but for what is `gone` of that.
        """
        part = self._folder / "snapshots.part"
        snapshot_id = f"{about.term}-{about.index}-{time.time_ns() // 1_000_000}"
        with self._writing():
            shutil.rmtree(part, ignore_errors=True)
            folder = part / snapshot_id
            folder.mkdir(mode=0o700, parents=True)
            _write(folder, snapshot_id, chain(state, self._kept(gone)), about)
            fsync_folder(folder)
            fsync_folder(part)
            if self._before.exists():
                shutil.rmtree(self._snapshots, ignore_errors=True)
            else:
                self._snapshots.rename(self._before)
            part.rename(self._snapshots)
            self._given.touch()

    def take_back(self) -> None:
        """The store does not go back, after all."""
        with self._writing():
            self._given.unlink(missing_ok=True)
            if self._before.exists():
                shutil.rmtree(self._snapshots, ignore_errors=True)
                self._before.rename(self._snapshots)
            self._ahead.unlink(missing_ok=True)

    def settle(self) -> None:
        """Consul's store counts again, by what was put there."""
        with self._writing():
            shutil.rmtree(self._before, ignore_errors=True)
            self._ahead.unlink(missing_ok=True)

    def leave_out(self) -> None:
        """The others have gone on without this server, and what it has is of no use any more."""
        aside = self._folder.with_name(f"{FOLDER}-before-return")
        with self._writing():
            shutil.rmtree(aside, ignore_errors=True)
            self._folder.rename(aside)

    @contextmanager
    def _writing(self) -> Iterator[None]:
        """Write as whom the folder belongs to, and make durable what it has then."""
        with writing_below(self._folder, self._folder):
            yield
            if self._folder.exists():
                fsync_folder(self._folder)


def _write(folder: Path, snapshot_id: str, state: Iterable[bytes], about: RaftState) -> None:
    size_bytes, checksum, go_on = 0, 0, fastest()
    with (folder / "state.bin").open("xb") as file:
        (folder / "state.bin").chmod(0o600)
        for piece in state:
            file.write(piece)
            checksum = go_on(piece, checksum)
            size_bytes += len(piece)
        _sync(file)
    meta = {
        "Version": 1,
        "ID": snapshot_id,
        "Index": about.index,
        "Term": about.term,
        "Peers": None,
        "Configuration": {
            "Servers": [
                {"Suffrage": _VOTER, "ID": id_, "Address": address}
                for id_, address in about.voters.items()
            ]
        },
        "ConfigurationIndex": 1,
        "Size": size_bytes,
        "CRC": b64encode(checksum.to_bytes(8, "big")).decode(),
    }
    with (folder / "meta.json").open("x") as file:
        json.dump(meta, file)
        _sync(file)


def _sync(file: IO[Any]) -> None:
    file.flush()
    os.fsync(file.fileno())
