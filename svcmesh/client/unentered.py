"""Reports context managers that are used without `with`, and therefore do nothing."""

import inspect
import os
import warnings
import weakref
from collections.abc import Callable


def warn_unless_entered(context: object, call: str, keyword: str) -> Callable[[], object]:
    """Issue a `RuntimeWarning` when `context` is garbage collected, or at exit.

    Return a function that cancels the warning. The warning points to the line of the application
    that created `context` with the method `call`. `keyword` is `with` or `async with`.
    """
    frame = inspect.currentframe()
    while frame is not None and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    place = ("<unknown>", 0) if frame is None else (frame.f_code.co_filename, frame.f_lineno)
    message = f"{call}() had no effect, because it was never entered: {usage(call, keyword)}"
    return weakref.finalize(context, _warn, message, *place, os.getpid()).detach


def usage(call: str, keyword: str) -> str:
    return f"use `{keyword} client.{call}(...)`"


def missing_attribute(name: str, call: str, keyword: str) -> AttributeError:
    """Return the error for using a context manager in place of the object that it provides."""
    return AttributeError(
        f"{call}() returns a context manager, which has no attribute {name!r}: "
        f"{usage(call, keyword)} and the object after `as`"
    )


def _warn(message: str, filename: str, line: int, pid: int) -> None:
    if pid == os.getpid():  # The parent of a forked child may still enter the context.
        warnings.warn_explicit(message, RuntimeWarning, filename, line)
