"""Exceptions of the gossip library.

`ConfigError` and `StateError` indicate a caller's mistake, and `DecodeError` invalid data from a
peer. System errors remain `OSError`. Normal cluster conditions, such as an unresponsive peer, are
reported as results.
"""


class GossipError(Exception):
    """Base class of the gossip library's exceptions."""


class ConfigError(GossipError, ValueError):
    """A setting is out of range or contradicts another one. Nothing was changed."""


class StateError(GossipError):
    """The current state does not allow the operation, e.g. a join after leaving.

    Nothing changed.
    """


class TooLargeError(GossipError, ValueError):
    """A message exceeds its size limit. Nothing was sent."""


class DecodeError(GossipError, ValueError):
    """Bytes received from the network violate the gossip protocol.

    `reason` is a short, stable identifier for the metric that counts the dropped message.
    """

    def __init__(self, reason: str, detail: str = "") -> None:
        super().__init__(f"{reason}: {detail}" if detail else reason)
        self.reason = reason
