from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE

import pytest

from svcmesh.lib.text_decoding import decode_text


@pytest.mark.parametrize(
    "content",
    [
        "Schlüssel".encode(),
        BOM_UTF8 + "Schlüssel".encode(),
        BOM_UTF16_LE + "Schlüssel".encode("utf-16-le"),
        BOM_UTF16_BE + "Schlüssel".encode("utf-16-be"),
    ],
)
def test_utf8_and_utf16_with_bom_decode_to_the_same_text(content: bytes) -> None:
    assert decode_text(content) == "Schlüssel"


def test_legacy_encoding_is_rejected() -> None:
    with pytest.raises(UnicodeDecodeError):
        decode_text("Schlüssel".encode("cp1252"))
