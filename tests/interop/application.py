"""An application that keeps looking up one service, and never retries.

    python -m tests.interop.application SERVICE ADDRESS...

It asks the agent on 127.0.0.1 until its standard input closes, and then prints a `Report` as JSON.
Every answer must list exactly the given addresses.
"""

import asyncio
import json
import socket
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import asdict, dataclass, field
from itertools import count
from math import inf

from dnslib import EDNS0, RCODE, DNSRecord

TIMEOUT_S = 5.0
"""The default timeout of the C library's resolver."""
QUERIES_PER_S, READS_PER_S = 100, 20


@dataclass
class Report:
    sent: dict[str, int] = field(default_factory=lambda: {"dns": 0, "http": 0})
    failures: list[tuple[str, float, str]] = field(default_factory=list)
    """The protocol, the monotonic time of sending and the reason of each failed request."""
    longest_wait_s: dict[str, float] = field(default_factory=lambda: {"dns": 0.0, "http": 0.0})


class Application:
    """Sends each request from a new socket. `is_correct` checks the addresses in an answer."""

    def __init__(self, agent: str, service: str, is_correct: Callable[[set[str]], bool]) -> None:
        self.report = Report()
        self.answered_at: list[float] = []
        """When each correct DNS answer arrived."""
        self._agent, self._service, self._is_correct = agent, service, is_correct
        question = DNSRecord.question(f"{service}.service.consul")
        question.add_ar(EDNS0(udp_len=1232))
        self._question = question.pack()
        self._pending = 0

    async def run_during(self, work: Callable[[], object], *, pending_max: float = inf) -> None:
        """Send requests while `work` runs in a thread, and then wait for their outcomes.

        Sending pauses while `pending_max` requests are waiting for a response.
        """
        working = asyncio.create_task(asyncio.to_thread(work))
        began_at = time.monotonic()
        async with asyncio.TaskGroup() as requests:
            for number in count(1):
                if self._pending < pending_max:
                    requests.create_task(self._record("dns", self._query))
                    if number % (QUERIES_PER_S // READS_PER_S) == 0:
                        requests.create_task(self._record("http", self._read))
                await asyncio.sleep(began_at + number / QUERIES_PER_S - time.monotonic())
                if working.done():
                    break
        await working

    async def _record(self, protocol: str, ask: Callable[[], Awaitable[set[str]]]) -> None:
        report, sent_at = self.report, time.monotonic()
        report.sent[protocol] += 1
        self._pending += 1
        try:
            async with asyncio.timeout(TIMEOUT_S):
                found = await ask()
            if not self._is_correct(found):
                raise ValueError(f"wrong instances: {sorted(found)}")
        except (OSError, ValueError) as error:
            report.failures.append((protocol, sent_at, repr(error)))
            return
        finally:
            self._pending -= 1
        now = time.monotonic()
        report.longest_wait_s[protocol] = max(report.longest_wait_s[protocol], now - sent_at)
        if protocol == "dns":
            self.answered_at.append(now)

    async def _query(self) -> set[str]:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
            udp.setblocking(False)
            udp.connect((self._agent, 8600))
            udp.send(self._question)
            response = DNSRecord.parse(await asyncio.get_running_loop().sock_recv(udp, 4096))
        if response.header.rcode:
            raise ValueError(RCODE[response.header.rcode])
        return {str(record.rdata) for record in response.rr}

    async def _read(self) -> set[str]:
        reader, writer = await asyncio.open_connection(self._agent, 8500)
        with closing(writer):
            writer.write(
                f"GET /v1/health/service/{self._service}?passing HTTP/1.0\r\n\r\n".encode()
            )
            head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        if head[9:12] != b"200":
            raise ValueError(f"response {head[:12]!r}: {body[:200]!r}")
        return {one["Service"]["Address"] or one["Node"]["Address"] for one in json.loads(body)}


def main() -> None:
    service, *addresses = sys.argv[1:]
    application = Application("127.0.0.1", service, lambda found: found == set(addresses))
    print("ready", flush=True)  # noqa: T201
    asyncio.run(application.run_during(sys.stdin.read))
    json.dump(asdict(application.report), sys.stdout)


if __name__ == "__main__":
    main()
