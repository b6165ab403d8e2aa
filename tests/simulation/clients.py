"""HTTP and DNS clients that query an agent from its own host."""

import json
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from typing import NamedTuple

import dnslib

from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.kernel.sockets import TcpSocket, UdpSocket

HTTP_TIMEOUT_S = 60
DNS_TIMEOUT_S = 10


@dataclass
class Response:
    status: int = 0
    """0 if the agent did not respond."""
    headers: dict = field(default_factory=dict)
    """With names in lowercase."""
    body: bytes = b""

    @property
    def text(self):
        return self.body.decode(errors="replace")

    @cached_property
    def json(self):
        """The decoded body, or None if it is not JSON."""
        with suppress(ValueError):
            return json.loads(self.body)

    @property
    def index(self):
        return int(self.headers.get("x-consul-index", 0))

    def __repr__(self):
        return f"<{self.status} {self.text[:300].strip()}>"


class Request:
    """An HTTP request in progress. `path` follows `/v1/`, and `body` is bytes or JSON data."""

    def __init__(self, host, method, path, body, token):
        if not isinstance(body, bytes):
            body = b"" if body is None else json.dumps(body).encode()
        head = f"{method} /v1/{path} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n"
        if token:
            head += f"X-Consul-Token: {token}\r\n"
        self._socket = TcpSocket(host=host)
        with suppress(BlockingIOError):
            self._socket.connect(("127.0.0.1", 8500))
        self._socket.send(f"{head}\r\n".encode() + body)

    def is_done(self):
        return self._socket.is_at_end

    def cancel(self):
        self._socket.close()

    def wait(self, timeout_s=HTTP_TIMEOUT_S):
        """Run the simulation until the response is complete, and close the connection."""
        with self._socket as sock:
            if not scheduler.run(timeout_s, until=self.is_done) or not sock.received:
                return Response()
            head, _, body = sock.recv(2**30).partition(b"\r\n\r\n")
        status_line, *lines = head.decode().split("\r\n")
        headers = {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}
        return Response(int(status_line.split()[1]), headers, body)


class Answer(NamedTuple):
    code: str
    """The response code, such as NOERROR, or TIMEOUT."""
    values: list
    """The sorted ports of SRV records, or the data of other records."""


NXDOMAIN, SERVFAIL = Answer("NXDOMAIN", []), Answer("SERVFAIL", [])


class Query:
    """A DNS query in progress."""

    def __init__(self, host, name, record_type):
        self._socket, self._record_type = UdpSocket(host=host), record_type
        self._socket.sendto(_encode_query(name, record_type), ("127.0.0.1", 8600))

    def is_done(self):
        return self._socket.is_readable()

    def cancel(self):
        self._socket.close()

    def wait(self):
        """Run the simulation until the response arrives, and close the socket."""
        with self._socket as sock:
            if not scheduler.run(DNS_TIMEOUT_S, until=self.is_done):
                return Answer("TIMEOUT", [])
            return _decode_response(sock.recv(4096), self._record_type)


def resolve(host, name, record_type):
    return Query(host, name, record_type).wait()


def _decode_response(packet, record_type):
    # dnslib is slow, so hide the authority and additional sections by setting their counts to 0.
    response = dnslib.DNSRecord.parse(packet[:8] + bytes(4) + packet[12:])
    values = (rr.rdata.port if record_type == "SRV" else str(rr.rdata) for rr in response.rr)
    return Answer(dnslib.RCODE[response.header.rcode], sorted(values))


@lru_cache
def _encode_query(name, record_type):
    question = dnslib.DNSQuestion(name, getattr(dnslib.QTYPE, record_type))
    query = dnslib.DNSRecord(dnslib.DNSHeader(id=1, rd=1), q=question)
    query.add_ar(dnslib.EDNS0(udp_len=4096))
    return query.pack()
