"""A production site in containers, set up with the text of the manual.

Three servers and the client `w1` can run services. The client `lb` runs HAProxy and Prometheus.
"""

import json
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from tests.interop.machines import boot_machine
from tests.interop.manual import block, quoted
from tests.interop.packaged_cluster import Host, attach, connect
from tests.interop.processes import fetch, require_program, wait_until
from tests.support.networks import temporary_network

MONITORING = Path(__file__).parents[2] / "examples/monitoring"
ADDRESSES = {f"s{number}": f"10.0.0.{number}" for number in (1, 2, 3, 4)}
ADDRESSES |= {"w1": "10.0.0.7", "w2": "10.0.0.8", "lb": "10.0.0.9", "spare": "10.0.0.10"}
ADDRESSES |= {"r1": "10.0.0.11", "r2": "10.0.0.12", "r3": "10.0.0.13", "far": "10.0.0.20"}
HASTE = 3
"""Alerts fire this many times sooner than shipped, so planned work has less time to end."""
SCRAPE_S = 3
WITHIN_S = 180.0
CRITICAL = 'ALERTS{severity="critical"}'
FIRING = 'ALERTS{severity="critical",alertstate="firing"}'

APPLICATION = '''#!/usr/bin/python3
"""Responds with its instance's name, or with 500 while /srv/NAME.broken exists."""
import http.server, os

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(500 if os.path.exists("/srv/{unit}.broken") else 200)
        self.end_headers()
        self.wfile.write(b"{instance}")

    def log_message(self, *_):
        pass

http.server.ThreadingHTTPServer(("", {port}), Handler).serve_forever()
'''
HAPROXY = """
global
    maxconn 100
defaults
    mode http
    timeout connect 5s
    timeout client 30s
    timeout server 30s
frontend front
    bind :8080
    default_backend web
"""


def write(host: Host, path: str, text: str, mode: str = "644") -> None:
    host.machine.shell(f"printf %s {shlex.quote(text)} | install -D -m {mode} /dev/stdin {path}")


def secret_in(output: str) -> str:
    (secret,) = re.findall(r"^SecretID: +(\S+)", output, re.MULTILINE)
    return secret


class Site:
    """The running site. `web` runs on `s3` and `w1`, and `db` only on `w1`."""

    def __init__(self, stack: ExitStack, folder: Path, package: Path, shared: Path) -> None:
        """Set up the site with `package`. It lasts until `stack` closes."""
        self._stack, self._folder, self._shared = stack, folder, shared
        self.package = package
        """The package that new hosts get."""
        self.responses: list[str] = []
        """For each request through HAProxy, the instance that responded, or the error."""
        stack.enter_context(temporary_network())
        connect([], own_address="10.0.0.254")
        hosts = [self.boot(name) for name in ("s1", "s2", "s3", "w1", "lb")]
        self.s1, _, self.s3, self.w1, self.lb = hosts
        self.servers, self.clients = hosts[:3], hosts[3:]
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.install, hosts))
        output = self.s1.machine.shell(quoted("deployment.md", "svcmesh init"))
        self.token = self.s1.machine.shell("cat /etc/svcmesh.d/private/management.token").strip()
        add_server, add_client = re.findall("SVCMESH_JOIN_TOKEN=.*", output)
        for host in hosts[1:]:
            host.machine.shell(add_server if host in self.servers else add_client)
        for server in self.servers:
            self.enable_scraping(server)
        for host, name, port in (
            (self.s3, "web", 8000),
            (self.w1, "web", 8000),
            (self.w1, "db", 8002),
        ):
            self.deploy(host, name, port, tag="blue")
        self._start_haproxy()
        self._start_prometheus()

    @property
    def hosts(self) -> list[Host]:
        return self.servers + self.clients

    def boot(self, name: str, *, is_connected: bool = True) -> Host:
        (self._folder / name / "files").mkdir(parents=True)
        booting = boot_machine(self._folder / name, shared=[self._shared])
        host = Host(name, ADDRESSES[name], self._stack.enter_context(booting))
        self._stack.callback(self._save_journal, host)
        # If the host is itself a container, it may have a policy that keeps packages from starting.
        host.machine.shell(f"hostname {name}; rm -f /usr/sbin/policy-rc.d")
        if is_connected:
            attach(host)
        return host

    def _save_journal(self, host: Host) -> None:
        journal = host.machine.run("journalctl", "--output=short-precise").stdout
        (self._folder / f"{host.name}.log").write_text(journal)

    def install(self, host: Host) -> None:
        host.machine.shell(f"dpkg --no-triggers --install {self.package}")

    def admin(self, script: str, host: Host | None = None) -> str:
        """Run a script with the management token, by default on the first server."""
        return (host or self.s1).machine.shell(f"export CONSUL_HTTP_TOKEN={self.token}\n{script}")

    def enable_scraping(self, server: Host) -> None:
        write(server, "/etc/svcmesh.d/monitoring.hcl", block("monitoring.md", "addresses {"))
        server.machine.shell("systemctl restart svcmesh")
        self.wait_until_servers_are_healthy()

    def deploy(self, host: Host, service: str, port: int, *, tag: str, unit: str = "") -> None:
        """Start an instance under the manual's unit, and wait until it passes its check."""
        unit = unit or service

        def adapted(text: str) -> str:
            return text.replace("web", unit).replace("8000", str(port))

        page = "rolling-deployments.md"
        definition = adapted(block(page, "# /etc/web/web.hcl"))
        definition = re.sub("name .*", f'name = "{service}"\n  tags = ["{tag}"]', definition)
        create = quoted(page, "svcmesh acl token create -service-identity=web")
        token = secret_in(self.admin(create.replace("web", service)))
        program = APPLICATION.format(unit=unit, port=port, instance=f"{tag} on {host.name}")
        write(host, f"/usr/local/bin/{unit}", program, "755")
        write(host, f"/etc/{unit}/{unit}.hcl", definition)
        write(host, f"/etc/default/{unit}", f"CONSUL_HTTP_TOKEN={token}\n", "600")
        write(host, f"/etc/systemd/system/{unit}.service", adapted(block(page, "ExecStartPost=")))
        host.machine.shell("systemctl daemon-reload")
        self.restart(host, unit, port, drains=False)

    def restart(self, host: Host, unit: str, port: int, *, drains: bool = True) -> None:
        script = block("rolling-deployments.md", "systemctl restart web")
        script = script.replace("web", unit).replace("8000", str(port))
        script = script if drains else script.replace("sleep 5", "")
        host.machine.shell(f"timeout {WITHIN_S} sh -ec {shlex.quote(script)}")

    def _start_haproxy(self) -> None:
        recipe = block("integrations.md", "server-template")
        # The second backend makes HAProxy a client of `db`.
        text = HAPROXY + recipe + recipe[recipe.index("backend web") :].replace("web", "db")
        write(self.lb, "/etc/haproxy.cfg", text)
        haproxy = require_program("haproxy")
        self.lb.machine.shell(f"systemd-run --unit=lb {haproxy} -db -f /etc/haproxy.cfg")

    def _start_prometheus(self) -> None:
        def hasten(found: re.Match[str]) -> str:
            return f"for: {int(found[1]) * (60 if found[2] == 'm' else 1) // HASTE}s"

        rules = re.sub(r"for: (\d+)([ms])", hasten, (MONITORING / "alerts.yml").read_text())
        settings = block("monitoring.md", "scrape_configs:").replace("15s", f"{SCRAPE_S}s")
        token = secret_in(self.admin(block("monitoring.md", "policy create -name=prometheus")))
        write(self.lb, "/etc/prometheus/rules/alerts.yml", rules)
        write(self.lb, "/etc/prometheus/prometheus.yml", settings)
        write(self.lb, "/etc/prometheus/svcmesh.token", token)
        write(self.lb, "/etc/prometheus/svcmesh-ca.pem", self.ca_certificate())
        # The program may be in a directory that the container does not have.
        program = f"/proc/{self.lb.machine.init_pid}/root/usr/local/bin/prometheus"
        shutil.copy(require_program("prometheus"), program)
        self.lb.machine.shell("""
            systemd-run --unit=monitor /usr/local/bin/prometheus \\
                --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/srv/prometheus
        """)

    def ca_certificate(self) -> str:
        return self.s1.machine.shell("cat /etc/svcmesh.d/tls/ca.pem")

    def set_connected(self, host: Host, *, is_connected: bool) -> None:
        """Plug the host into the switch, or unplug it, which is silent like a loss of power."""
        action = ["master", "switch"] if is_connected else ["nomaster"]
        subprocess.run(["ip", "link", "set", host.name, *action], check=True)

    # -- observing ------------------------------------------------------------------------------

    def request(self) -> None:
        """Send one request through HAProxy, without a retry, and record the outcome."""
        try:
            self.responses.append(fetch(f"http://{self.lb.address}:8080/", timeout_s=30).decode())
        except (OSError, HTTPException) as error:
            self.responses.append(f"failed at {time.strftime('%T')}: {error}")

    def wait_for_traffic(self, *instances: str) -> None:
        """Wait until a run of new requests reaches exactly these instances."""
        first = len(self.responses)
        wait_until(
            lambda: len(self.responses) > first + 20 and {*self.responses[-20:]} == {*instances},
            what=lambda: f"traffic to {instances}: {self.responses[-20:]}",
            within_s=WITHIN_S,
        )

    def query(self, expression: str) -> list[dict[str, Any]]:
        """Return the labels of each series in the result of a Prometheus query."""
        url = f"http://{self.lb.address}:9090/api/v1/query?{urlencode({'query': expression})}"
        return [one["metric"] for one in json.loads(fetch(url))["data"]["result"]]

    def pages(self) -> set[str]:
        return {one["alertname"] for one in self.query(FIRING)}

    def first_line_of_doctor(self) -> str:
        command = "env", f"CONSUL_HTTP_TOKEN={self.token}", "svcmesh", "doctor"
        done = self.s1.machine.run(*command)
        return (done.stdout + done.stderr).partition("\n")[0]

    def wait_until_servers_are_healthy(self) -> None:
        def state() -> Any:  # JSON
            url = "127.0.0.1:8500/v1/operator/autopilot/state"
            done = self.s1.machine.run("curl", "-sf", "-H", f"X-Consul-Token: {self.token}", url)
            return json.loads(done.stdout or "{}")

        def is_healthy() -> bool:
            found = state()
            return bool(found.get("Healthy")) and len(found["Voters"]) == len(self.servers)

        wait_until(is_healthy, what=lambda: str(state()), within_s=WITHIN_S, every_s=1)

    def wait_until_quiet(self) -> None:
        """Wait until all servers were scraped just now, and no critical alert is even pending."""
        self.wait_until_servers_are_healthy()
        scraped = f"up == 1 and timestamp(up) > {time.time()}"
        wait_until(
            lambda: len(self.query(scraped)) == 2 * len(self.servers),
            what="scrapes",
            within_s=WITHIN_S,
            every_s=1,
        )
        time.sleep(SCRAPE_S)  # The rules are evaluated once per scrape interval.
        wait_until(
            lambda: not self.query(CRITICAL),
            what=lambda: f"no alerts: {self.query(CRITICAL)}; {self.first_line_of_doctor()}",
            within_s=WITHIN_S,
            every_s=1,
        )
        self.wait_for_traffic("blue on s3", "blue on w1")

    @contextmanager
    def routine(self) -> Iterator[None]:
        """Assert that the block fails no request and raises no critical alert, also afterward."""
        first, began_at = len(self.responses), time.monotonic()
        yield
        self.wait_until_quiet()
        assert [one for one in self.responses[first:] if one.startswith("failed")] == []
        assert self.query(f"max_over_time({FIRING}[{time.monotonic() - began_at:.0f}s])") == []

    def assert_pages(self, alert: str, first_line: str = "") -> None:
        """Assert that `alert` keeps firing, and that `doctor` starts with a pattern."""
        wait_until(
            lambda: alert in self.pages(),
            what=lambda: f"{alert}: {self.query('ALERTS')}; {self.first_line_of_doctor()}",
            within_s=WITHIN_S,
            every_s=1,
        )
        ends_at = time.monotonic() + 60 / HASTE
        lines = list[str]()

        def names_the_cause() -> bool:
            lines.append(self.first_line_of_doctor())
            return alert in self.pages() and bool(re.match(first_line, lines[-1]))

        # The alerts are hastened, but the detection of a failed host is not.
        wait_until(names_the_cause, what=lambda: f"{first_line}: {lines}", within_s=30, every_s=2)
        print(f"\n{sorted(self.pages())}: {lines[-1]}")  # noqa: T201 -- what `pytest -s` shows
        while time.monotonic() < ends_at:
            assert alert in self.pages()
            time.sleep(1)
