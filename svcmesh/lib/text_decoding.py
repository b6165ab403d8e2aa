"""Decoding of text files in the encodings that editors and shells produce."""

from codecs import BOM_UTF16_BE, BOM_UTF16_LE


def decode_text(content: bytes, errors: str = "strict") -> str:
    """Decode UTF-8 or UTF-16 file content and strip its byte order mark (BOM).

    Windows shells redirect output as UTF-16 with a BOM, and Windows editors often add a BOM to
    UTF-8. `errors` is passed to `bytes.decode`.

    Raises:
        UnicodeDecodeError: `errors` is "strict", and the content is neither UTF-8 nor UTF-16 with a
            BOM.
    """
    is_utf16 = content.startswith((BOM_UTF16_LE, BOM_UTF16_BE))
    return content.decode("utf-16" if is_utf16 else "utf-8-sig", errors)


def with_line_feeds(text: str) -> str:
    """Convert Windows (CR LF) and classic Mac (CR) line endings to LF."""
    return text.replace("\r\n", "\n").replace("\r", "\n")


def decode_strictly(content: bytes) -> str:
    """Decode file content like `decode_text`, with an error message for the file's author.

    Raises:
        ValueError: The content is neither UTF-8 nor UTF-16 with a BOM. The message gives the number
            of the first invalid line.
    """
    try:
        return decode_text(content)
    except UnicodeDecodeError as error:
        before = error.object[: error.start]
        encoding = "UTF-8"
        if content.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
            encoding, before = "UTF-16", decode_text(before, "replace").encode()
        line = len((before + b".").splitlines())
        raise ValueError(f"line {line} is not in {encoding}") from None
