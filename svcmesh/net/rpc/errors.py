"""What a call can end with instead of an answer."""

from svcmesh.errors import SvcmeshError


class RpcError(SvcmeshError):
    """The callee answered with an error; it says whether anything was done.

    `code` is a stable word of the method's, or `unknown-method`, `overloaded`, `internal`.
    """

    def __init__(self, code: str, text: str) -> None:
        super().__init__(text)
        self.code, self.text = code, text


class RpcRefusedError(SvcmeshError):
    """The call was not sent: nobody answers at the address, or too much waits. Nothing was done."""

    def __init__(self, text: str, *, listens: bool | None = None, reason: str = "") -> None:
        super().__init__(text)
        self.listens = listens
        """Whether somebody takes connections at the address; None: nobody knows."""
        self.reason = reason
        """A word for why the two do not trust each other (`security.py`)."""


class RpcClosedError(SvcmeshError):
    """The connection ended before the answer: whether it was done is unknown."""


class RpcTimeoutError(SvcmeshError):
    """No answer within the deadline: whether it was done is unknown."""


class OutcomeUnknownError(SvcmeshError):
    """Whoever was to do a write was lost, or time ran out, before it was confirmed.

    It may have happened.
    """

    http_status = 500
