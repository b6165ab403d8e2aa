"""Sets and reads the owner, mode and POSIX ACL of files that a test expects to be replaced."""

import errno
import os
import struct
from pathlib import Path

import pytest

ACL_ATTRIBUTE = "system.posix_acl_access"
_NO_ID = 0xFFFFFFFF
_ACL_ENTRIES = (
    (0x01, 0o6, _NO_ID),  # user::rw-
    (0x02, 0o4, os.getuid()),  # user:UID:r--
    (0x04, 0o0, _NO_ID),  # group::---
    (0x10, 0o4, _NO_ID),  # mask::r--
    (0x20, 0o0, _NO_ID),  # other::---
)
_ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in _ACL_ENTRIES)
"""A POSIX ACL in the format of Linux's extended attribute: a version, then the entries."""


def create_shared_file(path: Path, *, has_acl: bool) -> None:
    """Create a file with mode 0640 that, if the tests run as root, belongs to a different user.

    Skip the test if `has_acl` is set and the file system does not support POSIX ACLs.
    """
    path.write_text("old")
    path.chmod(0o640)
    if os.getuid() == 0:
        os.chown(path, 1234, 4321)
    if has_acl:
        try:
            os.setxattr(path, ACL_ATTRIBUTE, _ACL)
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
            pytest.skip("the file system does not support POSIX ACLs")


def permissions_of(path: Path) -> tuple[int, int, int, bytes | None]:
    """Return a file's owner, group, mode and POSIX ACL."""
    status = path.stat()
    acl = os.getxattr(path, ACL_ATTRIBUTE) if ACL_ATTRIBUTE in os.listxattr(path) else None
    return status.st_uid, status.st_gid, status.st_mode, acl
