"""Reads `svcmesh-etc.tar` into memory. Nothing is extracted, and no symbolic link is followed."""

import gzip
import tarfile
import zlib
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, Final, cast

from svcmesh.lib.files import KEY_ARCHIVE, FileTooLargeError, read_stream
from svcmesh.store.forwarding.archive import GZIP_MAGIC

from .errors import UnusableFileError

SETTINGS_FILE: Final = Path("svcmesh.hcl")
_END_MARKER: Final = bytes(tarfile.BLOCKSIZE)

type Files = dict[Path, bytes | None]
"""The content of each file by its path. None stands for a symbolic link or a special file."""


def read_config_dir_untrusted(archive: bytes) -> Files:
    """Return the files of the topmost directory that has `svcmesh.hcl`, with relative paths.

    Raises:
        UnusableFileError: The archive is damaged, or has no single such directory.
        FileTooLargeError: Its content exceeds `KEY_ARCHIVE`.
    """
    try:
        files = _read_tar_untrusted(_decompress_untrusted(archive))
    except tarfile.TarError, gzip.BadGzipFile, zlib.error, EOFError, ValueError, RecursionError:
        raise UnusableFileError(
            "it is truncated, damaged or not a tar archive (plain or compressed with gzip)"
        ) from None
    directories = sorted(path.parent for path in files if path.name == SETTINGS_FILE.name)
    if not directories:
        raise UnusableFileError(
            f"it has no {SETTINGS_FILE}. Expected an archive of a server's /etc/svcmesh.d"
        )
    root, *others = sorted(directories, key=lambda one: len(one.parts))
    if others and len(others[0].parts) == len(root.parts):
        raise UnusableFileError(f"both {root} and {others[0]} have a {SETTINGS_FILE}. Expected one")
    return {path.relative_to(root): files[path] for path in files if path.is_relative_to(root)}


def _decompress_untrusted(archive: bytes) -> bytes:
    if not archive.startswith(GZIP_MAGIC):
        return archive
    with gzip.open(BytesIO(archive)) as stream:
        return read_stream(cast("BinaryIO", stream), KEY_ARCHIVE)


def _read_tar_untrusted(archive: bytes) -> Files:
    files: Files = {}
    total_bytes = 0
    with tarfile.TarFile(fileobj=BytesIO(archive)) as tar:
        for member in tar:
            if member.size < 0:
                # Some versions of `tarfile` would read the same header forever.
                raise tarfile.ReadError
            # A sparse file can be larger than the archive.
            total_bytes += member.size
            if total_bytes > KEY_ARCHIVE.bytes_max:
                raise FileTooLargeError(KEY_ARCHIVE)
            path = Path(member.name)
            if member.isfile() and (file := tar.extractfile(member)):
                files[path] = file.read(member.size)
            elif member.islnk():
                files[path] = files.get(Path(member.linkname))
            elif not member.isdir():
                files[path] = None
        # `tarfile` takes a missing or damaged header for the end of the archive.
        if not archive.startswith(_END_MARKER, tar.offset):
            raise tarfile.ReadError
    return files
