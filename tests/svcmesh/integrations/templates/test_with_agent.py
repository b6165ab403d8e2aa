"""Names, ACLs and signals, against a real agent that denies by default."""

import asyncio
import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from unittest.mock import create_autospec
from urllib.parse import quote
from urllib.request import Request

import psutil
import pytest

from svcmesh.client import Client, NoInstanceError, Registration, ServiceQuery
from svcmesh.client.transport import Transport
from svcmesh.integrations.templates.runner import Job
from svcmesh.net.api_connection import resolve_api_connection
from svcmesh.testing import dev_agent
from tests.interop.processes import PATIENCE_S, Child, fetch, killed_on_exit, wait_until
from tests.support.builders import new_template_runner

ROOT, NARROW = (f"{digit * 8}-1111-1111-1111-111111111111" for digit in "12")
SVCMESH = [sys.executable, "-m", "svcmesh_cli"]


def put_as_root(address: str, path: str, body: object) -> bytes:
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    return fetch(Request(f"{address}/v1/{path}", data, {"X-Consul-Token": ROOT}, method="PUT"))


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    tokens = f'tokens {{ initial_management = "{ROOT}", agent = "{ROOT}" }}'
    config = f'acl {{ enabled = true, default_policy = "deny", {tokens} }}'
    config += '\nalt_domain = "prod.example"'
    with dev_agent(config, timeout_s=PATIENCE_S) as agent:
        put = partial(put_as_root, agent.address)
        wait_until(lambda: put("kv/app/color", b"blue\xff"), what=agent.log)
        put("kv/public", b"")
        rules = 'service "db" { policy = "read" } service "shop" { policy = "read" }'
        put("acl/policy", {"Name": "p", "Rules": rules + ' key "public" { policy = "read" }'})
        put("acl/token", {"SecretID": NARROW, "Policies": [{"Name": "p"}]})
        services = [("db", "primary"), ("db", "v1.2"), ("api.v2", "a"), ("v2", "api"), ("a@b", "a")]
        for port, (name, tag) in enumerate(services, start=1):
            put(
                "agent/service/register",
                {"ID": f"{port}", "Name": name, "Tags": [tag], "Port": port},
            )
        ports = [{"Name": "http", "Port": 6, "Default": True}, {"Name": "admin", "Port": 7}]
        put("agent/service/register", {"Name": "web", "Ports": ports})
        put("agent/service/register", {"Name": "jobs.svcmesh", "Port": 8})
        put("agent/service/register", {"Name": "svcmesh", "Tags": ["blue"], "Port": 9})
        put("agent/service/register", {"Name": "größe", "Tags": ["é"], "Port": 10})
        put("routing/replica.db", {"Failover": ["primary.db"]})
        put("routing/shop", {"Failover": ["v2"]})
        yield agent.address


def render(address: str, folder: Path, expression: str, token: str = ROOT) -> bytes | None:
    """Return the output, or None if rendering has failed and left the file unchanged."""
    job = Job(folder / "in", folder / "out")
    job.source.write_text(f"{{{{ {expression} }}}}")
    job.target.write_text("old")

    async def run() -> bool:
        transport = Transport(resolve_api_connection(address, token=token, environ={}))
        try:
            return await new_template_runner(transport, [job], wait_s=0).run_once()
        finally:
            await transport.close()

    if asyncio.run(run()):
        return job.target.read_bytes()
    assert job.target.read_text() == "old"
    return None


@pytest.mark.parametrize("function", ["service", "servers", "routed"])
@pytest.mark.parametrize(
    ("arguments", "ports"),
    [
        ("'primary.db'", b"1"),
        ("'v1.2.db'", b"2"),
        ("'db@dc1'", b"12"),
        ("'primary.db@dc1'", b"1"),
        ("'primary.db', dc='dc1'", b"1"),
        ("'db.service.consul'", b"12"),
        ("'primary.db.service.dc1.consul.'", b"1"),
        ("'DB.service.svcmesh'", b"12"),
        ("'_db._primary.service.dc1.dc.prod.example'", b"1"),
        ("'db.service.dc1.consul', dc='dc1'", b"12"),
        ("'db.service.consul', dc='dc1'", b"12"),
        ("'primary.db', tag='v1.2'", b""),
        ("'web.service.consul'", b"6"),
        ("'web.service.admin.port.consul'", b"7"),
        ("'_web._tcp.dc1.dc.admin.port.prod.example.'", b"7"),
        ("'api.v2.service.consul'", b"3"),
        ("'é.Größe.service.consul'", b"10"),
        ("'jobs.svcmesh'", b"8"),
        ("'blue.svcmesh'", b"9"),
        ("'db.service'", b""),
        ("'db.service.other.example'", b""),
        ("'db.query.consul'", None),
        ("'db.connect.prod.example'", None),
        ("'n1.node.svcmesh'", None),
        ("'db.consul'", None),
        ("'db.service.dc1.consul', dc='dc2'", None),
        ("'api.v2'", b"3"),
        ("'api.v2@dc1'", b"3"),
        ("'a.api.v2'", b"3"),
        ("'v2', tag='api'", b"4"),
        ("'a@b'", b"5"),
        ("'db@nowhere'", None),
    ],
)
def test_spellings_of_service_names(address, tmp_path, function, arguments, ports) -> None:
    assert render(address, tmp_path, f"{function}({arguments}) | join('', 'port')") == ports


@pytest.mark.parametrize(
    ("expression", "output", "logged"),
    [
        ("routed('replica.db')[0].port", b"1", ""),
        ("key('/app/color')", b"blue\xff", ""),
        ("ls('/app', dc='dc1')[0].value", b"blue\xff", ""),
        ("routed('typo.db')", b"[]", 'no instance of service "db" has the tag "typo"'),
        ("servers('db', dc='nowhere')", None, "/v1/health/service/db?dc=nowhere: "),
        ("routed('primary.typo')", b"[]", 'unknown service "primary.typo"'),
        ("routed('web.service.typo.port.consul')", b"[]", 'of "web" has the port "typo"'),
        ("routed('db.service.dc2.consul', dc='dc1')", None, 'differs from dc="dc1"'),
        ("routed('db.query.consul')", None, 'cannot look up "db.query.consul": templates read'),
        ("servers('db', near='x')", None, ": servers() got an unexpected keyword argument 'near'"),
    ],
)
def test_expressions(address, tmp_path, caplog, expression, output, logged) -> None:
    assert render(address, tmp_path, expression) == output
    assert [logged in message for message in caplog.messages] == [True] * bool(logged)


def test_domains_need_no_permission(address) -> None:
    domains = json.loads(fetch(Request(f"{address}/v1/status/domains")))
    assert domains == ["svcmesh.", "prod.example.", "consul."]


@pytest.mark.parametrize("port", ["", "admin"])
def test_client_registers_and_picks_a_named_port(address, port) -> None:
    registration = Registration("shipping", ports={"http": 80, "admin": 90})
    with Client(address, token=ROOT) as client, client.register(registration):
        query = ServiceQuery("shipping", port=port)
        with client.picker(query) as picker:
            found = [picker.pick().port, *(one.port for one in client.instances(query))]
    assert found == [90 if port else 80] * 2


@pytest.mark.parametrize(
    ("expression", "permission"),
    [
        ("servers('db')", "node:read"),
        ("routed('primary.db')", "node:read"),
        ("routed('replica.db')", "node:read"),
        ("routed('shop')", "node:read"),
        ("service('api.v2')", 'service:read on "'),
        ("nodes()", "node:read"),
        ("tree('app')", 'key:read on the prefix "app/"'),
    ],
)
def test_result_that_acls_hide_is_reported(address, tmp_path, caplog, expression, permission):
    assert render(address, tmp_path, expression, NARROW) is None
    assert permission in caplog.text
    assert render(address, tmp_path, expression, "") == b"[]"
    assert caplog.text.count("no token is set") == 1


@pytest.mark.parametrize("limit", ["SINGLE_KEYS_MAX", "REQUESTS_MAX"])
@pytest.mark.parametrize(("token", "output"), [(ROOT, b"blue\xff-"), (NARROW, None), ("", None)])
def test_hidden_key_in_a_listing_does_not_get_its_default(
    address, tmp_path, monkeypatch, limit, token, output
) -> None:
    monkeypatch.setattr(f"svcmesh.integrations.templates.keys.{limit}", 0)
    assert render(address, tmp_path, "key('app/color', '-') ~ key('app/no', '-')", token) == output


def test_denied_key_fails_without_a_token_under_default_allow(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("svcmesh.integrations.templates.keys.SINGLE_KEYS_MAX", 0)
    tokens = f'tokens {{ initial_management = "{ROOT}" }}'
    config = f'acl {{ enabled = true, default_policy = "allow", {tokens} }}'
    with dev_agent(config, timeout_s=PATIENCE_S) as agent:
        put = partial(put_as_root, agent.address)
        wait_until(lambda: put("kv/app/secret", b"x"), what=agent.log)
        put("acl/policy", {"Name": "p", "Rules": 'key "app/secret" { policy = "deny" }'})
        put("acl/token/00000000-0000-0000-0000-000000000002", {"Policies": [{"Name": "p"}]})
        assert render(agent.address, tmp_path, "key('app/no', '-')", "") == b"-"
        assert render(agent.address, tmp_path, "key('app/secret', '-')", "") is None


@pytest.mark.slow
def test_missing_key_needs_no_request_of_its_own_without_acls(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("svcmesh.integrations.templates.keys.SINGLE_KEYS_MAX", 0)
    spy = create_autospec(Transport.get, side_effect=Transport.get)
    with dev_agent(timeout_s=PATIENCE_S) as agent:
        monkeypatch.setattr(Transport, "get", spy)
        assert render(agent.address, tmp_path, "key('app/no', '-')", "") == b"-"
    assert {call.args[1] for call in spy.call_args_list} == {"/v1/kv/app/", "/v1/acl/token/self"}


def test_partly_hidden_and_really_empty_results_are_rendered(address, tmp_path) -> None:
    assert render(address, tmp_path, "tree('') | length", NARROW) == b"1"
    assert render(address, tmp_path, "tree('none') + servers('none')", NARROW) == b"[]"


@pytest.mark.parametrize(("token", "text"), [(NARROW, "ACLs hid.*node:read"), ("", "no token")])
def test_no_instance_error_names_the_acls(address, token, text) -> None:
    with Client(address, token=token) as client, pytest.raises(NoInstanceError, match=text):
        client.picker("db").pick()


@pytest.mark.parametrize(
    ("command", "token", "status", "text"),
    [
        ("kv export|app", NARROW, 1, "key:read"),
        ("kv export|", NARROW, 0, "key:read"),
        ("kv export|", "", 0, "no token"),
        ("kv get -recurse|app", NARROW, 0, "key:read"),
        ("kv get -keys|", NARROW, 0, "key:read"),
        ("catalog services|", NARROW, 0, "service:read"),
        ("catalog services|", ROOT, 0, ""),
    ],
)
def test_commands_say_when_acls_hid_results(address, command, token, status, text) -> None:
    words = command.replace("|", f" -http-addr={address} {token and '-token='}{token} ").split()
    result = subprocess.run([*SVCMESH, *words], capture_output=True, text=True)
    assert (result.returncode, bool(result.stderr)) == (status, bool(text))
    assert text in result.stderr


def start(address: str, folder: Path, template: str, *flags: str, command: str = "") -> Child:
    """Run `svcmesh template` with a low soft limit on file descriptors."""
    (folder / "in").write_text(template)
    (folder / "token").write_text(ROOT)
    flags += (f"-http-addr={address}", "-token-file=token", f"-template=in:out:{command}")
    limited = ["sh", "-c", 'ulimit -Sn 64; exec "$@"', "-"]
    return Child([*limited, *SVCMESH, "template", *flags], folder / "log", cwd=folder)


@pytest.mark.slow
def test_sighup_reloads_the_template_and_the_token(address, tmp_path) -> None:
    child, out = start(address, tmp_path, "{{ tree('')[0].key }}"), tmp_path / "out"
    with killed_on_exit(child):
        wait_until(lambda: out.read_text() == "app/color", what=child.output)
        (tmp_path / "in").write_text("new {{ tree('')[0].key }}")
        (tmp_path / "token").write_text(NARROW)
        child.process.send_signal(signal.SIGHUP)
        # The blocking query with the old token would last for 55 seconds.
        wait_until(lambda: out.read_text() == "new public", what=child.output, within_s=45)
        (tmp_path / "token").unlink()
        child.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "keeping the previous token" in child.output(), what=child.output)
        assert child.terminate() == 0


@pytest.mark.slow
@pytest.mark.parametrize(("name", "flags"), [("TERM", ["-once"]), ("HUP", ["-once"]), ("USR1", [])])
def test_interruption_is_a_failure(address, tmp_path, name, flags) -> None:
    child = start(address, tmp_path, "text", *flags, command="echo started; exec sleep 50")
    with killed_on_exit(child):
        wait_until(lambda: "started" in child.output(), what=child.output)
        child.process.send_signal(signal.Signals[f"SIG{name}"])
        assert child.process.wait(PATIENCE_S) == 1
    assert f"Interrupted by SIG{name}" in child.output()


@pytest.mark.slow
def test_thousands_of_keys_need_few_connections(address, tmp_path) -> None:
    template = "{% for n in range(5000) %}{{ key('many/' ~ n, 'x') }}{% endfor %}"
    child, out = start(address, tmp_path, template), tmp_path / "out"
    with killed_on_exit(child), Client(address, token=ROOT) as client:
        wait_until(lambda: out.read_text() == "x" * 5000, what=child.output)
        client.kv.put("many/4999", "y")
        wait_until(lambda: out.read_text().endswith("y"), what=child.output)
        assert psutil.Process(child.process.pid).num_fds() < 200
    assert "WARNING" not in child.output()


@pytest.mark.slow
def test_service_id_cannot_add_lines_or_control_codes_to_the_log(address, tmp_path) -> None:
    portless = {"Name": "portless", "ID": "a\x1b[2J\nforged"}
    put_as_root(address, "agent/service/register", portless)
    try:
        child = start(address, tmp_path, "{{ servers('portless') }}", "-once")
        with killed_on_exit(child):
            assert child.process.wait(PATIENCE_S) == 0
    finally:
        put_as_root(address, f"agent/service/deregister/{quote(portless['ID'])}", b"")
    assert "a?[2J?forged" in child.output()
