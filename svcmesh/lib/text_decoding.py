"""Text out of files, however editors and shells have saved it."""

from codecs import BOM_UTF16_BE, BOM_UTF16_LE


def decoded(content: bytes, errors: str = "strict") -> str:
    """The text of a file without a mark before it; `errors` as for `bytes.decode`.

    Windows marks UTF-16, in which its shells redirect output, and often UTF-8 as well.

    Raises:
        UnicodeDecodeError: It is in neither.
    """
    is_utf16 = content.startswith((BOM_UTF16_LE, BOM_UTF16_BE))
    return content.decode("utf-16" if is_utf16 else "utf-8-sig", errors)


def with_line_feeds(text: str) -> str:
    """Convert Windows (CR LF) and classic Mac (CR) line endings to LF."""
    return text.replace("\r\n", "\n").replace("\r", "\n")


def decode_strictly(content: bytes) -> str:
    """Decode a file like `decoded`, with an error message that is meant for its author.

    Raises:
        ValueError: The file is in another encoding. The message names the first such line.
    """
    try:
        return decoded(content)
    except UnicodeDecodeError as error:
        before = error.object[: error.start]
        encoding = "UTF-8"
        if content.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
            encoding, before = "UTF-16", decoded(before, "replace").encode()
        line = len((before + b".").splitlines())
        raise ValueError(f"line {line} is not in {encoding}") from None
