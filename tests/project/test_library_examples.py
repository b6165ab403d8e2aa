"""The programs in examples/libraries, also when they are stopped and started again."""

import asyncio
import re
import signal
import sqlite3
import sys
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from dnslib import RCODE, DNSRecord

from gossip import Gossip, MemberStatus, MemberUpdated
from tests.dnsserver.fakes import decode, query
from tests.dnsserver.sockets import ask_udp
from tests.interop.processes import Child, killed_on_exit, wait_until
from tests.support.patience import until

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples/libraries"

each_ending = pytest.mark.parametrize(
    "ending", [signal.SIGINT, signal.SIGKILL], ids=["ctrl_c", "kill_9"]
)


class Example(Child):
    def wait_for(self, pattern):
        """Wait for a line that matches `pattern`, and return its group."""
        wait_until(lambda: re.search(f"{pattern}\n", self.output()), what=self.output)
        return re.search(f"{pattern}\n", self.output())[1]

    def end(self, number):
        """Send a signal, check that the program ends silently, and discard its output."""
        self.process.send_signal(number)
        assert self.process.wait(timeout=60) == (0 if number == signal.SIGINT else -number)
        assert "Traceback" not in self.output()
        self.log.unlink()

    def ask(self, name, kind="A"):
        """Return the records or the response code. Like glibc, this sends no DNS cookie."""
        port = int(self.wait_for("listening on port (.+)"))
        packet = DNSRecord.question(f"{name}.example", kind).send("127.0.0.1", port, timeout=60)
        response = DNSRecord.parse(packet)
        return [str(one.rdata) for one in response.rr + response.ar] or RCODE[response.header.rcode]

    def expect(self, name, expected):
        wait_until(lambda: self.ask(name) == expected, what=lambda: f"{name}: {self.ask(name)}")

    def keep_port(self, port):
        """Replace the argument 0 by the port that it has selected, as for a fixed port."""
        self._command = [port if word == "0" else word for word in self._command]


@pytest.fixture
def start(tmp_path):
    def start(name, *arguments):
        command = [sys.executable, str(EXAMPLES / name), *arguments]
        child = Example(command, tmp_path / f"{name}-{arguments[0]}.log", cwd=tmp_path)
        stack.enter_context(killed_on_exit(child))
        return child

    with ExitStack() as stack:
        # A shell makes background jobs ignore SIGINT, which their children would inherit.
        handler = signal.signal(signal.SIGINT, signal.default_int_handler)
        stack.callback(signal.signal, signal.SIGINT, handler)
        yield start


def start_member(start, name, *peers):
    member = start("member.py", name, "0", *peers)
    address = member.wait_for(f"MemberJoined {name} (.+)")
    member.keep_port(address.partition(":")[2])
    return member, address


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ending", "event"), [(signal.SIGINT, "MemberLeft"), (signal.SIGKILL, "MemberFailed")]
)
def test_member_with_a_join_address_returns_to_the_pool(start, ending, event):
    a, a_address = start_member(start, "a")
    b, b_address = start_member(start, "b", a_address)
    assert b.wait_for("MemberJoined a (.+)") == a_address
    b.end(ending)
    assert a.wait_for(f"{event} b (.+)") == b_address
    b.begin()
    assert b.wait_for("MemberJoined a (.+)") == a_address
    assert a.wait_for(f"{event} b .+\nMemberJoined b (.+)") == b_address


@pytest.mark.slow
def test_first_member_stays_alone_after_ctrl_c_until_it_has_a_join_address(start):
    a, a_address = start_member(start, "a")
    b, b_address = start_member(start, "b", a_address)
    b.wait_for("MemberJoined a (.+)")
    a.end(signal.SIGINT)
    a.begin()
    a.wait_for("MemberJoined a (.+)")
    # The member list that a new member gets shows what the first one knows.
    c, _ = start_member(start, "c", a_address)
    c.wait_for("MemberJoined a (.+)")
    assert b_address not in a.output() + c.output()
    assert b.output().endswith(f"MemberLeft a {a_address}\n")
    a.end(signal.SIGINT)
    start("member.py", "a", a_address.partition(":")[2], b_address)
    assert b.wait_for("MemberLeft a .+\nMemberJoined a (.+)") == a_address


@pytest.mark.slow
def test_pool_reconnects_to_its_first_member_after_kill_9(start):
    a, a_address = start_member(start, "a")
    b, b_address = start_member(start, "b", a_address)
    b.wait_for("MemberJoined a (.+)")
    a.end(signal.SIGKILL)
    b.wait_for("MemberFailed a (.+)")
    a.begin()
    assert a.wait_for("MemberJoined b (.+)") == b_address


@each_ending
def test_nameserver_answers_again_on_its_port(start, ending):
    server = start("nameserver.py", "0")
    records = ["1 1 8080 app-1.node.dc1.example.", "192.0.2.1"]
    assert server.ask("v2.web.service", "SRV") == records
    server.keep_port(server.wait_for("listening on port (.+)"))
    server.end(ending)
    server.begin()
    assert server.ask("v2.web.service", "SRV") == records


@pytest.mark.slow
@each_ending
def test_sqlite_nameserver_serves_each_change_and_keeps_its_data(start, ending, tmp_path):
    manual = (ROOT / "docs/integrate/libraries.md").read_text()
    steps = re.findall(r'\$ sqlite3 dns.db "(.+)"\n\$ dig .+\n(.+)', manual)
    server = start("sqlite_nameserver.py", "dns.db", "0")
    assert server.ask("web.service") == server.ask("app-1.node") == "NXDOMAIN"
    with closing(sqlite3.connect(tmp_path / "dns.db", isolation_level=None)) as database:
        for statement, printed in steps:
            database.execute(statement)
            assert server.ask("web.service") == server.ask("app-1.node") == [printed]
        server.keep_port(server.wait_for("listening on port (.+)"))
        server.end(ending)
        server.begin()
        assert server.ask("WEB.service", "SRV") == ["1 1 8080 app-1.node.dc1.example.", "192.0.2.2"]
        assert server.ask("v2.web.service") == "NXDOMAIN"
        database.executescript("BEGIN EXCLUSIVE; DELETE FROM instances")
        assert server.ask("web.service") == ["192.0.2.2"]
        database.execute("COMMIT")
    assert server.ask("web.service") == server.ask("app-1.node") == "NXDOMAIN"


@pytest.mark.slow
@each_ending
def test_pool_nameserver_follows_a_member_that_restarts(start, ending):
    server = start("pool_nameserver.py", "ns", "0")
    member, _ = start_member(start, "a", server.wait_for("members can join at (.+)"))
    member.wait_for("MemberJoined ns (.+)")
    server.expect("a.node", ["127.0.0.1"])
    member.end(ending)
    server.expect("a.node", "NXDOMAIN")
    member.begin()
    server.expect("a.node", ["127.0.0.1"])


@pytest.mark.slow
@each_ending
def test_pool_nameserver_serves_the_pool_again_after_its_own_restart(start, ending):
    _, address = start_member(start, "a")
    server = start("pool_nameserver.py", "ns", "0", address)
    assert server.ask("a.node") == ["127.0.0.1"]
    server.keep_port(server.wait_for("listening on port (.+)"))
    server.end(ending)
    server.begin()
    assert server.ask("a.node") == ["127.0.0.1"]


async def test_pool_nameserver_keeps_a_member_that_is_updated_while_leaving(monkeypatch, capsys):
    # A real member is in that state only briefly, so this test delivers the event itself.
    async def create(config, **arguments):
        pool = await Gossip.create(config, **arguments)
        leaving = replace(pool.local, name="a", status=MemberStatus.LEAVING)
        arguments["on_event"](MemberUpdated(leaving))
        return pool

    example, output = {}, []
    monkeypatch.setattr(sys, "argv", ["pool_nameserver.py"])
    with pytest.raises(SystemExit, match="Usage"):
        exec((EXAMPLES / "pool_nameserver.py").read_text(), example)
    example["Gossip"] = SimpleNamespace(create=create)
    main = asyncio.create_task(example["main"]("ns", "0"))
    await until(lambda: output.extend(capsys.readouterr().out.split()) or "listening" in output)
    [(response, _)] = await ask_udp(("127.0.0.1", int(output[-1])), query("a.node.example"))
    main.cancel()
    await asyncio.wait([main])
    assert decode(response).answer == ["a.node.example. 0 IN A 127.0.0.1"]
