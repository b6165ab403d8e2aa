"""The errors for input files that cannot be restored."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import os_reason
from svcmesh.lib.phrases import replace_unprintable

from ....errors import CommandError

MANUAL: Final = "docs/operate/recovery.md"


class UnusableFileError(SvcmeshError):
    """The message gives the cause, and `checking` adds the name of the file."""


@contextmanager
def checking(flag: str, path: str) -> Iterator[None]:
    """Turn an error in the block into a `CommandError` that names the file."""
    try:
        yield
    except (OSError, SvcmeshError) as error:
        cause = os_reason(error) if isinstance(error, OSError) else str(error)
        text = f"Cannot use {flag}={path}: {cause}. Nothing was changed."
        raise CommandError(replace_unprintable(text, keep="")) from None
