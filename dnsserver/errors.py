"""Exceptions raised by the DNS server."""


class DnsServerError(Exception):
    """Base class of the `dnsserver` package's errors."""


class DnsConfigError(DnsServerError, ValueError):
    """A setting is invalid. The message names the setting and the expected value."""


class DnsBindError(DnsServerError):
    """A listening address cannot be bound. `__cause__` holds the underlying error.

    No socket is left open, and the server can be started again.
    """


class QueryRejectedError(DnsServerError):
    """A packet is not a valid, supported DNS query. The responder always catches this error.

    `reason` is the key in `DnsCounters.rejected`. `rcode` is the response code to send, or None to
    drop the packet. `question` is the question section to echo, if it could be parsed.
    `is_dnssec_ok` is the DO flag to echo with BADVERS.
    """

    def __init__(
        self, reason: str, rcode: int | None, question: bytes = b"", *, is_dnssec_ok: bool = False
    ) -> None:
        super().__init__(reason)
        self.reason, self.rcode, self.question = reason, rcode, question
        self.is_dnssec_ok = is_dnssec_ok
