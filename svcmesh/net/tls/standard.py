"""The standard library's TLS context, even if another package has replaced `ssl.SSLContext`.

gevent, eventlet and truststore replace that class with a subclass, before or after this module is
imported. The one of truststore also trusts the system's CAs, which would defeat a `ca_file`.
"""

import ssl
from functools import cache
from typing import TYPE_CHECKING, Final

_AT_IMPORT: Final = ssl.SSLContext
_NATIVE: Final = ssl.SSLContext.__mro__[-2]
"""The base class that is written in C. Only `object` follows it."""

if TYPE_CHECKING:
    _Original = ssl.SSLContext
else:
    _Original = ssl.SSLContext.__mro__[-3]


def _with_native_setter(name: str) -> property:
    """Return a property of the original class, whose own setter recurses after a replacement."""
    return property(getattr(_Original, name).fget, getattr(_NATIVE, name).__set__)


@cache
def _common_subclass(first: type, second: type) -> type:
    return first if issubclass(first, second) else type("SSLContext", (second, first), {})


class StandardContext(_Original):
    """A context that behaves like the original `ssl.SSLContext`. Use it in place of that class."""

    if not TYPE_CHECKING:
        maximum_version = _with_native_setter("maximum_version")
        minimum_version = _with_native_setter("minimum_version")
        options = _with_native_setter("options")
        verify_flags = _with_native_setter("verify_flags")
        verify_mode = _with_native_setter("verify_mode")

        @property
        def __class__(self) -> type:
            """A class for which `isinstance(context, ssl.SSLContext)` is always true.

            aiohttp skips the verification with a context that fails this test. It also tests for
            the class that had this name when aiohttp was imported.
            """
            return _common_subclass(_AT_IMPORT, ssl.SSLContext)
