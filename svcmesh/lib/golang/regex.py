"""Go-compatible regular expressions that match in linear time.

This module uses RE2, on which Go's engine is based. With Python's backtracking engine, one
expression could stall the event loop indefinitely.
"""

from collections.abc import Callable
from typing import Any, Final

from svcmesh.errors import SvcmeshError

PROGRAM_SIZE_MAX: Final = 1000
"""Maximum instructions in a compiled expression. At this size, 4 KiB of text takes a few ms."""

_MEMORY_BYTES_MAX: Final = 1024 * 1024
_PRECHECK_BYTES_MAX: Final = 64 * 1024
"""The memory limit of a trial compilation, enough for twice `PROGRAM_SIZE_MAX`.

It rejects oversized patterns in 2 ms. With the full limit, ten repetitions of `a{1,900}` would
compile for 200 ms before being rejected.
"""

_GO_MESSAGES: Final = {
    "missing ]": "missing closing ]",
    "missing )": "missing closing )",
    "trailing \\": "trailing backslash at end of expression: ``",
    "no argument for repetition operator": "missing argument to repetition operator",
    "invalid repetition size": "invalid repeat count",
    "bad repetition operator": "invalid nested repetition operator",
    "invalid perl operator": "invalid or unsupported Perl syntax",
    "invalid named capture group": "invalid named capture",
}


class GoRegexError(SvcmeshError, ValueError):
    """A regular expression is invalid or too large, or google-re2 is not installed.

    Messages about invalid expressions follow Go's.
    """


def compile_go_regex(pattern: str) -> Callable[[str], bool]:
    """Return a function that tests whether `pattern` matches anywhere in a string.

    Raises:
        GoRegexError: The pattern is invalid or too large, or google-re2 is not installed.
    """
    search = _compile(pattern).search
    return lambda text: search(_encode(text)) is not None


def compile_go_groups(pattern: str) -> Callable[[str], tuple[str, ...]]:
    """Return a function that finds the first match of `pattern` in a string.

    That function returns the match followed by its groups, or an empty tuple if there is no match.

    Raises:
        GoRegexError: The pattern is invalid or too large, or google-re2 is not installed.
    """
    search = _compile(pattern).search

    def groups(text: str) -> tuple[str, ...]:
        found = search(_encode(text))
        if found is None:
            return ()
        return tuple(_decode(part or b"") for part in (found.group(), *found.groups()))

    return groups


def _compile(pattern: str) -> Any:  # noqa: ANN401 -- re2 has no types
    # Imported lazily, because most agents never evaluate a regular expression.
    try:
        import re2
    except ImportError:
        # There is no google-re2 build for Alpine.
        raise GoRegexError("regular expressions need google-re2, which is not installed") from None

    options = re2.Options()
    options.log_errors = False
    options.max_mem = _PRECHECK_BYTES_MAX
    try:
        re2.compile(_encode(pattern), options=options)
        options.max_mem = _MEMORY_BYTES_MAX
        compiled = re2.compile(_encode(pattern), options=options)
    except re2.error as error:
        raise GoRegexError(_go_error_message(error.args[0].decode("utf-8", "replace"))) from None
    if compiled.programsize > PROGRAM_SIZE_MAX:
        raise GoRegexError(_go_error_message("expression too large"))
    return compiled


def _go_error_message(re2_message: str) -> str:
    reason, colon, where = re2_message.partition(": ")
    shown = (
        f"{_GO_MESSAGES.get(reason, reason)}: `{where}`"
        if colon
        else _GO_MESSAGES.get(reason, reason)
    )
    return f"error parsing regexp: {shown}"


def _encode(text: str) -> bytes:
    # Tags from other agents may contain bytes that are not valid UTF-8.
    return text.encode("utf-8", "surrogateescape")


def _decode(raw: bytes) -> str:
    return raw.decode("utf-8", "surrogateescape")
