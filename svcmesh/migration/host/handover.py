"""What an agent that waits beside Consul's and `svcmesh migrate host` leave for each other.

They are files in the folder `takeover` of the agent's `data_dir`. The command may be another user,
mostly root, and writes there as the folder's owner: no link in it leads root astray.

| file | by | says |
| --- | --- | --- |
| `waiting.json` | agent | it is ready, and waits for Consul's agent to end |
| `go.json` | command | Consul's agent is being ended now; what the checks said last there |
| `copy-wanted` | agent | the ports are free, but Consul's files are not for its user |
| `copy/` | command | those files; whole when it has this name |
| `over` | agent | this host is svcmesh's: from now on its own `data_dir` counts |

Blocking.
"""

import os
import shutil
import time
from collections.abc import Generator, Mapping
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

from svcmesh.catalog.records import HealthStatus
from svcmesh.errors import StorageError
from svcmesh.lib.disk.durable import fsync_folder, replace_file
from svcmesh.lib.files import STATE_FILE, read_limited

FOLDER: Final = "takeover"
GO_S: Final = 120.0
"""After so long `go.json` is of an attempt that came to nothing."""

_WAITING: Final = "waiting.json"
_GO: Final = "go.json"
_COPY_WANTED: Final = "copy-wanted"


class Waiting(Struct, frozen=True):
    """An agent that is ready."""

    pid: int


class CheckSaid(Struct, frozen=True):
    """What a check said last."""

    status: HealthStatus
    output: str = ""


class Go(Struct, frozen=True):
    """What the command knows of Consul's agent in the moment before its end."""

    at_utc: float
    checks: Mapping[str, CheckSaid] = {}
    """By id."""
    sidecars: tuple[dict[str, Any], ...] = ()
    """As it shows them. Those of services in its files are on no disk, nor are their ports."""


class Handover:
    """The folder of one agent."""

    def __init__(self, data_dir: Path) -> None:
        self._folder = data_dir / FOLDER
        self.copy = self._folder / "copy"
        self.over_file = self._folder / "over"

    # -- the agent --------------------------------------------------------------------------

    @property
    def is_over(self) -> bool:
        """Whether this host has changed to svcmesh."""
        return self.over_file.exists()

    def begin(self) -> None:
        """Forget what an earlier attempt has left.

        Raises:
            StorageError: The disk refuses.
        """
        with self._writing():
            self._folder.mkdir(mode=0o700, exist_ok=True)
            self._remove(_WAITING, _GO, _COPY_WANTED)
            shutil.rmtree(self.copy, ignore_errors=True)

    def say_waiting(self, waiting: Waiting) -> None:
        """Say that the agent is ready.

        Raises:
            StorageError: The disk refuses.
        """
        self._write(_WAITING, waiting)

    def say_over(self) -> None:
        """Say, durably, that this host is svcmesh's; what it took to get there is not needed more.

        Raises:
            StorageError: The disk refuses.
        """
        with self._writing():
            replace_file(self.over_file, b"")
            fsync_folder(self._folder)
        self.begin()

    def want_copy(self) -> None:
        """Ask for Consul's files.

        Raises:
            StorageError: The disk refuses.
        """
        with self._writing():
            (self._folder / _COPY_WANTED).touch()

    @property
    def go(self) -> Go | None:
        """What the command has said, if it has not been long ago."""
        found: Go | None = self._read(_GO, Go)
        return found if found is not None and abs(time.time() - found.at_utc) < GO_S else None

    # -- the command ------------------------------------------------------------------------

    @property
    def waiting(self) -> Waiting | None:
        """The agent that is ready, if there is one; it may have ended since."""
        found: Waiting | None = self._read(_WAITING, Waiting)
        return found

    @property
    def wants_copy(self) -> bool:
        """Whether the agent waits for `put_copy`."""
        return (self._folder / _COPY_WANTED).exists()

    def say_go(self, go: Go | None) -> None:
        """Say that Consul's agent is being ended; None: it is not, after all.

        Raises:
            StorageError: The disk refuses.
        """
        if go is not None:
            self._write(_GO, go)
            return
        with self._writing():
            self._remove(_GO)

    def put_copy(self, files: Mapping[str, bytes]) -> None:
        """Give the agent Consul's files, by their names below Consul's `data_dir`.

        Raises:
            StorageError: The disk refuses.
        """
        part = self.copy.with_suffix(".part")
        with self._writing():
            shutil.rmtree(part, ignore_errors=True)
            part.mkdir(mode=0o700)
            for name, content in files.items():
                (part / name).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                (part / name).write_bytes(content)
            part.rename(self.copy)

    def go_back(self) -> None:
        """Say that this host is Consul's again: the next agent begins anew.

        Raises:
            StorageError: The disk refuses.
        """
        with self._writing():
            self.over_file.unlink(missing_ok=True)
            fsync_folder(self._folder)

    # ---------------------------------------------------------------------------------------

    def _read(self, name: str, form: Any) -> Any:  # noqa: ANN401 -- as `form` says
        try:
            return msgspec.json.decode(read_limited(self._folder / name, STATE_FILE), type=form)
        except FileNotFoundError:
            return None
        except (OSError, msgspec.DecodeError) as error:
            raise StorageError(f"cannot read {self._folder / name}: {error}") from error

    def _write(self, name: str, value: Struct) -> None:
        with self._writing():
            replace_file(self._folder / name, msgspec.json.encode(value))

    def _remove(self, *names: str) -> None:
        for name in names:
            (self._folder / name).unlink(missing_ok=True)

    def _writing(self) -> AbstractContextManager[None]:
        return writing_below(self._folder, self._folder.parent)


@contextmanager
def writing_below(folder: Path, owned: Path) -> Generator[None, None, None]:
    """Write into a folder as whom `owned` belongs to.

    Raises:
        StorageError: The disk refuses.
    """
    try:
        with as_owner_of(owned):
            yield
    except OSError as error:
        raise StorageError(f"cannot write below {folder}: {error.strerror}") from error


@contextmanager
def as_owner_of(path: Path) -> Generator[None, None, None]:
    """Read and write files as whom a path belongs to, if we are root and that is somebody else.

    It holds for the whole process. An agent of ours never changes, as the path is its own.

    Raises:
        OSError: There is no such path.
    """
    owner, group = path.stat(), os.getegid()
    if os.geteuid() != 0 or owner.st_uid == 0:
        yield
        return
    os.setegid(owner.st_gid)
    os.seteuid(owner.st_uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
