"""A checksum reveals changed content, and is optional for files from earlier releases."""

import pytest

from svcmesh.lib.disk.checksums import verified, with_checksum


@pytest.mark.parametrize("content", [b"", b"short", b"longer than the checksum and its tag"])
def test_content_is_parsed_with_or_without_a_checksum(content):
    assert verified(bytes)(with_checksum(content)) == verified(bytes)(content) == content


def test_changed_content_is_rejected():
    with pytest.raises(ValueError, match="checksum"):
        verified(bytes)(with_checksum(b"deny").replace(b"deny", b"dent"))
