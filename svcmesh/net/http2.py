"""The state of an HTTP/2 connection, for all clients and servers in the agent. No I/O."""

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import cast
from weakref import ref

import h2.config
import h2.connection


class Http2State(h2.connection.H2Connection):
    """Ignores frames of unsupported types, as RFC 9113 requires in section 5.5.

    `h2` raises `KeyError` for a type that only its frame parser knows, such as ORIGIN (RFC 8336).
    """

    def __init__(self, config: h2.config.H2Configuration) -> None:
        if not config.client_side:
            self.MAX_CLOSED_STREAMS = 128  # A client could fill the default, which takes 10 MB.
        super().__init__(config)
        # Both names are private, so a later release of h2 may lack them.
        ignore = getattr(self, "_receive_unknown_frame", None)
        handlers = getattr(self, "_frame_dispatch_table", None)
        if ignore is not None and isinstance(handlers, dict):
            # Bound methods would form a reference cycle (`lib/loop/cycles.py`).
            self._frame_dispatch_table = defaultdict(
                partial(_weakly_bound, ignore.__func__, ref(self)),
                {kind: _weakly_bound(one.__func__, ref(self)) for kind, one in handlers.items()},
            )


def _weakly_bound[T](
    method: Callable[[Http2State, object], T], state: ref[Http2State]
) -> Callable[[object], T]:
    return lambda frame: method(cast("Http2State", state()), frame)
