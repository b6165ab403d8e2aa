"""Copies Consul's configuration directory for the svcmesh agent. All functions block.

The operator does not review the copy, so it follows these rules:

- It replaces no file, because the operator may have put a new certificate there.
- It copies a private file only if the configuration names it. A bootstrap token or CA key that is
  kept beside the configuration must not become readable by the agent.
- It is complete or absent. After a crash, `INCOMPLETE_FILE` keeps a part from being used.
"""

import os
import re
import stat
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import Struct

from svcmesh.config.files import read_documents
from svcmesh.lib.disk.durable import fsync_directory
from svcmesh.lib.files import CONFIG_FILE, is_dir, is_symlink, read_limited
from svcmesh.lib.system import group_id

GROUP: Final = "svcmesh"
INCOMPLETE_FILE: Final = "00-incomplete-copy.hcl"
"""Lists the files of a copy that is in progress. That is invalid HCL, so no agent starts."""


class File(Struct, frozen=True):
    content: bytes
    is_executable: bool = False


class Link(Struct, frozen=True):
    destination: Path


class Directory(Struct, frozen=True):
    pass


type Entry = File | Link | Directory


class ConfigCopy:
    """The plan for a copy. Creating it reads everything, and writes nothing."""

    def __init__(self, source: Path, target: Path, *, data_dir: Path) -> None:
        """Plan the copy between two absolute paths. Consul's `data_dir` is left out.

        Raises:
            ConfigError: A configuration file is invalid.
            OSError: A file cannot be read, or is too large.
        """
        self._source, self._target, self._data_dir = source, target, data_dir
        self._source_pattern = rf"(?<![\w./-]){re.escape(str(source))}(?![\w.-])"
        self.entries: dict[Path, Entry] = {}
        """The entries to create, by their target path. A directory precedes its contents."""
        self.kept: list[Path] = []
        """The files that the target already has."""
        self.private: list[Path] = []
        """The files of the source that are left out, because they are private and not named."""
        self.config_files: list[Path] = []
        self._needed: set[Path] = set()
        for document in read_documents([source], None):
            if document.content is not None:
                self.config_files.append(Path(document.name))
                self._need_named_files(document.content)
        self._plan_directory(source, is_public=_is_public(source.stat().st_mode))

    def target_of(self, path: Path) -> Path:
        """Return the path that takes the place of `path` in the copied configuration."""
        is_inside = path.is_relative_to(self._source)
        return self._target / path.relative_to(self._source) if is_inside else path

    def _need_named_files(self, settings: Mapping[str, object]) -> None:
        for key, text in _strings(settings, ""):
            # A path is either the whole value, or a word in a shell command.
            for name in text, *re.findall(rf"{self._source_pattern}[^\s\"'`;|&<>()]*", text):
                self._need(Path(os.path.normpath(name)))
            # Consul does not start if this directory has anything but certificates.
            if key == "ca_path" and Path(text).is_relative_to(self._source):
                for certificate in Path(text).rglob("*"):
                    self._need(certificate)

    def _need(self, path: Path) -> None:
        """Add a path in the source to the copy, with the directories and links that it uses."""
        if path in self._needed or not path.is_relative_to(self._source):
            return
        self._needed.add(path)
        self._need(path.parent)
        if is_symlink(path):
            self._need(_destination(path))
        with suppress(ValueError):  # The path leads out of the source.
            self._need(self._source / path.resolve().relative_to(self._source.resolve()))

    def _plan_directory(self, directory: Path, *, is_public: bool) -> None:
        for path in sorted({*directory.iterdir()} - {self._data_dir}):
            mode, copy = path.lstat().st_mode, self.target_of(path)
            is_shared = is_public and _is_public(mode)
            if not (is_shared or path in self._needed or path in self.config_files):
                self.private.append(path)
            elif stat.S_ISDIR(mode) and (is_dir(copy) or not os.path.lexists(copy)):
                if not is_dir(copy):
                    self.entries[copy] = Directory()
                self._plan_directory(path, is_public=is_shared)
            elif os.path.lexists(copy):
                self.kept.append(copy)
            # A linked configuration file is copied too, because the paths in it must change.
            elif stat.S_ISREG(mode) or path in self.config_files:
                self.entries[copy] = self._file(path)
            elif stat.S_ISLNK(mode):
                self.entries[copy] = Link(self.target_of(_destination(path)))

    def _file(self, path: Path) -> File:
        content = read_limited(path, CONFIG_FILE)
        if b"\0" not in content:
            content = re.sub(
                os.fsencode(self._source_pattern), lambda _: bytes(self._target), content
            )
        return File(content, is_executable=bool(path.stat().st_mode & 0o111))

    def write(self, added: Mapping[str, str]) -> None:
        """Create the planned entries and the text files `added`, readable by `GROUP`.

        Raises:
            OSError: A write failed, or a file has appeared meanwhile. Nothing was left behind.
        """
        entries = self.entries | {
            self._target / name: File(text.encode()) for name, text in added.items()
        }
        marker = self._target / INCOMPLETE_FILE
        listing = File(b"".join(bytes(path) + b"\n" for path in (*entries, marker)))
        created: list[Path] = []
        try:
            for path, entry in ({marker: listing} | entries).items():
                _create(path, entry, created)
                fsync_directory(path.parent)
            marker.unlink()
        except BaseException:
            for path in reversed(created):
                (path.rmdir if isinstance(entries.get(path), Directory) else path.unlink)()
            raise
        fsync_directory(self._target)


def _create(path: Path, entry: Entry, created: list[Path]) -> None:
    """Create `path`, which must not exist, and add it to `created` as soon as it does."""
    if isinstance(entry, Link):
        path.symlink_to(entry.destination)
        created.append(path)
        return
    if isinstance(entry, Directory):
        path.mkdir(0o700)
        created.append(path)
    else:
        path.touch(0o600, exist_ok=False)
        created.append(path)
        with path.open("wb") as file:
            file.write(entry.content)
            file.flush()
            os.fsync(file.fileno())
    with suppress(KeyError):  # Only the packages create this group.
        os.chown(path, -1, group_id(GROUP))
    path.chmod(0o750 if isinstance(entry, Directory) or entry.is_executable else 0o640)


def _strings(value: object, key: str) -> Iterator[tuple[str, str]]:
    """Yield each string in a decoded configuration, with the name of its setting."""
    if isinstance(value, str):
        yield key, value
    elif isinstance(value, Mapping):
        for inner_key, inner in value.items():
            yield from _strings(inner, inner_key)
    elif isinstance(value, list):
        for item in value:
            yield from _strings(item, key)


def _is_public(mode: int) -> bool:
    """Return whether all users may read a file, or enter a directory."""
    return bool(mode & (stat.S_IXOTH if stat.S_ISDIR(mode) else stat.S_IROTH))


def _destination(link: Path) -> Path:
    return Path(os.path.normpath(link.parent / link.readlink()))
