"""The requests of an application, each timed and checked, over connections that stay open."""

import json
import socket
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPSConnection
from itertools import count
from typing import Any

from dnslib import DNSRecord

from bench.lib.agents import Agent
from bench.lib.http_clients import HEADERS

Json = Any

TIMEOUT_S = 10.0
BLOCK_S = 0.01
"""The time that a blocking query is given to reach a server before its data changes."""
POLL_S = 0.001
WEB = "web.service.consul"
"""A service with one instance, which must be registered before it is read."""

_numbers = count(1)


@dataclass(frozen=True)
class Access:
    tls: ssl.SSLContext | None = None
    token: str = ""


class Connection:
    """An HTTP connection to an agent. Any status but 200 raises `OSError`."""

    def __init__(self, address: str, access: Access) -> None:
        self._http = (
            HTTPSConnection(address, 8501, timeout=TIMEOUT_S, context=access.tls)
            if access.tls
            else HTTPConnection(address, 8500, timeout=TIMEOUT_S)
        )
        self._headers = HEADERS | ({"X-Consul-Token": access.token} if access.token else {})
        self.index = ""
        """The index of the latest response."""

    def send(self, method: str, path: str, body: object = None) -> None:
        data = None if body is None else json.dumps(body).encode()
        self._http.request(method, f"/v1/{path}", data, self._headers)

    def receive(self) -> Json:
        response = self._http.getresponse()
        content, self.index = response.read(), response.getheader("X-Consul-Index", "")
        if response.status != 200:
            raise OSError(f"{response.status} {content!r}")
        return json.loads(content) if content else True

    def request(self, method: str, path: str, body: object = None) -> Json:
        self.send(method, path, body)
        return self.receive()

    def get(self, path: str) -> Json:
        return self.request("GET", path)

    def put(self, path: str, body: object = None) -> Json:
        return self.request("PUT", path, body)


class Caller:
    """Sends requests to the agent `near`, and watches through `far`. Methods return seconds."""

    def __init__(self, near: Agent, far: Agent, access: Access) -> None:
        self._agent, self._name = near, _new_name()
        self._near, self._far = Connection(near.address, access), Connection(far.address, access)
        self._key = f"kv/{self._name}"
        self._near.put(self._key, 1)
        self._sessions = [one.put("session/create")["ID"] for one in (self._near, self._far)]
        self._trust_domain = self._far.get("agent/connect/ca/roots")["TrustDomain"]

    def query_dns(self) -> float:
        return _timed(lambda: self._agent.answers(WEB) == 1)

    def pipeline_dns(self) -> float:
        packets = [DNSRecord.question(WEB).pack() for _ in range(4)]
        queries = b"".join(len(packet).to_bytes(2) + packet for packet in packets)
        with (
            socket.create_connection((self._agent.address, 8600), TIMEOUT_S) as sock,
            sock.makefile("rb") as stream,
        ):

            def exchange() -> bool:
                sock.sendall(queries)
                replies = [stream.read(int.from_bytes(stream.read(2))) for _ in packets]
                return all(int.from_bytes(reply[6:8]) == 1 for reply in replies)

            exchange()  # Linux delays no acknowledgment at the start of a connection.
            return _timed(exchange)

    def read_health(self) -> float:
        return _timed(lambda: self._near.get("health/service/web?passing"))

    def read_key(self) -> float:
        return _timed(lambda: self._near.get(self._key))

    def write_key(self) -> float:
        return _timed(lambda: self._near.put(self._key, next(_numbers)))

    def watch_key(self) -> float:
        flags = next(_numbers)
        write = f"{self._key}?flags={flags}"
        return self._watch(self._key, lambda entries: entries[0]["Flags"] == flags, write)

    def hand_over_lock(self) -> float:
        key, (holder, waiter) = f"kv/{_new_name()}", self._sessions
        self._near.put(f"{key}?acquire={holder}")
        release = f"{key}?release={holder}"
        woken_s = self._watch(key, lambda entries: not entries[0].get("Session"), release)
        return woken_s + _timed(lambda: self._far.put(f"{key}?acquire={waiter}"))

    def register(self) -> float:
        return _timed(lambda: self._near.put("agent/service/register", {"Name": _new_name()}))

    def watch_registration(self) -> float:
        name = _new_name()
        return self._watch(f"health/service/{name}", bool, "agent/service/register", {"Name": name})

    def watch_check(self) -> float:
        # Each sample has its own check, because svcmesh deliberately delays one that flaps.
        name, check = _new_name(), {"TTL": "10m", "Status": "passing"}
        path, fail = f"health/checks/{name}", f"agent/check/fail/service:{name}"
        self._near.put("agent/service/register", {"Name": name, "Check": check})
        _poll(lambda: self._far.get(path))
        return self._watch(path, lambda checks: checks[0]["Status"] == "critical", fail)

    def register_external(self) -> float:
        node = {"Node": _new_name(), "Address": "192.0.2.1", "Service": {"Service": "db"}}
        return _timed(lambda: self._near.put("catalog/register", node))

    def enforce_intention(self) -> float:
        source = _new_name()
        identity = f"spiffe://{self._trust_domain}/ns/default/dc/dc1/svc/{source}"
        question = {"Target": self._name, "ClientCertURI": identity, "ClientCertSerial": "01"}

        def is_allowed() -> Json:
            return self._far.request("POST", "agent/connect/authorize", question)["Authorized"]

        was_allowed = is_allowed()
        action = "deny" if was_allowed else "allow"
        intention = {"SourceName": source, "DestinationName": self._name, "Action": action}
        began_at = time.monotonic()
        self._near.request("POST", "connect/intentions", intention)
        _poll(lambda: is_allowed() != was_allowed)
        return time.monotonic() - began_at

    def _watch(
        self, path: str, is_changed: Callable[[Json], bool], write: str, body: object = None
    ) -> float:
        """Return the time from a PUT to `write` until a blocking query of `path` shows it."""
        if is_changed(self._far.get(path)):
            raise SystemExit(f"{path} shows a change that was not made yet")
        self._far.send("GET", f"{path}?index={self._far.index}")
        time.sleep(BLOCK_S)
        began_at = time.monotonic()
        self._near.send("PUT", write, body)
        while not is_changed(self._far.receive()):
            self._far.send("GET", f"{path}?index={self._far.index}")
        took_s = time.monotonic() - began_at
        self._near.receive()
        return took_s


def _new_name() -> str:
    return f"app{next(_numbers)}"


def _timed(request: Callable[[], object]) -> float:
    began_at = time.monotonic()
    if not request():
        raise SystemExit(f"wrong response in {request.__qualname__}")
    return time.monotonic() - began_at


def _poll(condition: Callable[[], object]) -> None:
    deadline_at = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline_at:
            raise SystemExit(f"timed out in {condition.__qualname__}")
        time.sleep(POLL_S)
