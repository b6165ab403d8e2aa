"""Finds every state in which a power loss can leave a directory tree during a procedure.

The model assumes only what POSIX promises. A file's content is durable after an fsync of the file,
or a write with `O_DSYNC`. A creation, rename or deletion is atomic, and is durable after an fsync
of each directory that it changed. Until then, any subset of those changes may be lost.
"""

import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import pytest

from tests.svcmesh.lib.disk.faults import CALLS

Image = frozenset[tuple[str, bytes | None]]
"""The content of each file, by relative path. A directory has None."""


class _Change(NamedTuple):
    inodes: dict[str, int | None]
    """The new inode of each changed path, or None if the path was removed."""
    unsynced: set[int | None]
    """The inodes of the directories that must still be synced."""


class _Recorder:
    def __init__(self, root: Path) -> None:
        self._root, self._open = root, os.open
        self._files: dict[int, int] = {}
        """A descriptor for each file's inode, which also prevents reuse of the inode."""
        self._paths = self._scan(root, "") | {"": root.stat().st_ino}
        self._changes = [_Change(dict(self._paths), set())]
        self._synced = {inode: self._read(inode) for inode in self._files}
        self.images: set[Image] = set()

    def wrap(self, name: str) -> Callable[..., object]:
        real = getattr(os, name)

        def call(first: object, *args: object, **kwargs: object) -> object:
            result = None
            if name not in ("fsync", "fdatasync"):
                result = real(first, *args, **kwargs)
            self.images |= self.possible_images()
            if "sync" in name or ("write" in name and _is_synchronous(first)):
                self._sync(os.fstat(first).st_ino)
            return result

        return call

    def possible_images(self) -> set[Image]:
        """Return the states that a power loss at this moment can leave."""
        self._record_change()
        current = {inode: self._read(inode) for inode in self._files}
        images = set()
        choices = [(True, False) if change.unsynced else (True,) for change in self._changes]
        for are_kept in product(*choices):
            paths: dict[str, int | None] = {}
            for change, is_kept in zip(self._changes, are_kept, strict=True):
                paths |= change.inodes if is_kept else {}
            for contents in (current, dict.fromkeys(current, b"") | self._synced):
                images.add(
                    frozenset(
                        (path, contents.get(inode))
                        for path, inode in paths.items()
                        if path and _exists(path, paths) and not path.endswith(".tmp")
                    )
                )
        return images

    def close(self) -> None:
        for descriptor in self._files.values():
            os.close(descriptor)

    def _record_change(self) -> None:
        before, after = self._paths, self._scan(self._root, "") | {"": self._paths[""]}
        changed = [path for path in before | after if before.get(path) != after.get(path)]
        if changed:
            parents = {after.get(os.path.dirname(path)) for path in changed}
            self._changes.append(_Change({path: after.get(path) for path in changed}, parents))
        self._paths = after

    def _scan(self, directory: Path | str, prefix: str) -> dict[str, int]:
        paths = {}
        for entry in list(os.scandir(directory)):
            paths[prefix + entry.name] = inode = entry.stat().st_ino
            if entry.is_dir():
                paths |= self._scan(entry.path, f"{prefix}{entry.name}/")
            elif inode not in self._files:
                self._files[inode] = self._open(entry.path, os.O_RDONLY)
        return paths

    def _read(self, inode: int) -> bytes:
        return os.pread(self._files[inode], os.fstat(self._files[inode]).st_size, 0)

    def _sync(self, inode: int) -> None:
        if inode in self._files:
            self._synced[inode] = self._read(inode)
        for change in self._changes:
            change.unsynced.discard(inode)


def _is_synchronous(descriptor: int) -> bool:
    return bool(fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_DSYNC)


def _exists(path: str, paths: dict[str, int | None]) -> bool:
    return not path or (paths.get(path) is not None and _exists(os.path.dirname(path), paths))


def after_power_losses(
    root: Path, procedure: Callable[[], object], load: Callable[[Path], object]
) -> tuple[set[object], set[object]]:
    """Run `procedure`, and call `load` on a copy of `root` for each outcome of a power loss.

    Return the results for a power loss at any time, and those for one after `procedure` returned.
    """
    recorder = _Recorder(root)
    try:
        with pytest.MonkeyPatch.context() as patch:
            for name in CALLS:
                patch.setattr(os, name, recorder.wrap(name))
            procedure()
        final = recorder.possible_images()
    finally:
        recorder.close()
    results = {image: _load_image(image, load) for image in recorder.images | final}
    return set(results.values()), {results[image] for image in final}


def _load_image(image: Image, load: Callable[[Path], object]) -> object:
    with TemporaryDirectory() as copy, pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", lambda _: None)
        for path, content in sorted(image):
            if content is None:
                Path(copy, path).mkdir()
            else:
                Path(copy, path).write_bytes(content)
        return load(Path(copy))


@contextmanager
def closing_every_file_in(directory: Path) -> Iterator[None]:
    """Assert that the block leaves no more files open in `directory` than there were before."""

    def count_open() -> int:
        count = 0
        for number in os.listdir("/proc/self/fd"):
            with suppress(FileNotFoundError):  # closed since the listing
                count += os.readlink(f"/proc/self/fd/{number}").startswith(str(directory))
        return count

    before = count_open()
    yield
    assert count_open() <= before
