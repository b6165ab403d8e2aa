"""Real HAProxy ends up as in its file, although changes arrive while a new process is loading."""

import os
import signal
import socket
import time
from contextlib import contextmanager

import pytest

from svcmesh.integrations.templates.haproxy_reloads import TAKEOVER_S
from tests.interop.processes import (
    Child,
    Svcmesh,
    killed_on_exit,
    require_program,
    running,
    wait_until,
)
from tests.interop.templates import ADDRESS, template

pytestmark = pytest.mark.interop

TEMPLATE = """
global
    stats socket FOLDER/admin.sock level admin
defaults
    mode http
    timeout connect 1s
    timeout client 5s
    timeout server 5s
frontend front
    bind FOLDER/front.sock
{% for name in services() if name != "consul" %}
backend {{ name }}
    balance roundrobin
{% for one in routed(name) %}
    server p{{ one.port }} {{ one.at }}
{% endfor %}
{% endfor %}
"""


class Site:
    """HAProxy and its template, whose command only sends a signal, as `systemctl reload` does."""

    def __init__(self, agent, folder):
        self.agent, self._folder, self._file = agent, folder, folder / "haproxy.cfg"
        self.register("web", 1)
        self.register("web", 2)
        source, extra = folder / "haproxy.j2", folder / "extra.cfg"
        source.write_text(TEMPLATE.replace("FOLDER", str(folder)))
        flag = f"-template={source}:{self._file}"
        assert Child(template("-once", flag), folder / "once.log").process.wait() == 0
        (folder / "list").touch()
        extra.write_text(f"backend extra\n    acl listed src -f {folder}/list\n")
        command = [require_program("haproxy"), "-W", "-db", "-f", str(self._file), "-f", str(extra)]
        self.haproxy = Child(command, folder / "haproxy.log")
        flags = f"{flag}:kill -USR2 {self.haproxy.process.pid}", f"-haproxy={folder}/admin.sock"
        self.renderer = Child(template(*flags), folder / "template.log")

    def register(self, name, port):
        self.agent.register(Name=name, ID=f"{name}-{port}", Address=ADDRESS, Port=port)

    def deploy(self, name, port):
        """Register an instance, and wait until it is in the file."""
        self.register(name, port)
        wait_until(lambda: f"server p{port} " in self._file.read_text(), what=self.renderer.output)

    def reload(self):
        self.haproxy.process.send_signal(signal.SIGUSR2)

    def reload_count(self):
        return self.haproxy.output().count("Loading success") - 1

    @contextmanager
    def slow_reload(self, start):
        """Call `start`, which causes a reload. It stalls after reading the file, until the end."""
        pipe, empty = self._folder / "list", self._folder / "empty"
        pipe.unlink()
        os.mkfifo(pipe)
        start()
        with pipe.open("w"):
            empty.touch()
            empty.replace(pipe)
            yield

    def ready_servers(self):
        with socket.socket(socket.AF_UNIX) as admin:
            admin.connect(str(self._folder / "admin.sock"))
            admin.sendall(b"show stat -1 4\n")
            rows = [line.split(",") for line in admin.makefile() if line[0].isalpha()]
        return {f"{row[0]}/{row[1]}" for row in rows if row[17:18] == ["no check"]}

    def wait_for(self, servers, *, reloads):
        wait_until(
            lambda: (self.reload_count(), self.ready_servers()) == (reloads, set(servers.split())),
            what=lambda: self.renderer.output() + self.haproxy.output(),
        )

    def assert_ends_with(self, servers, *, reloads):
        self.wait_for(servers, reloads=reloads)
        time.sleep(2 * TAKEOVER_S)
        assert (self.reload_count(), self.ready_servers()) == (reloads, set(servers.split()))


@pytest.fixture
def site(tmp_path):
    with running(Svcmesh("n1", ADDRESS, tmp_path)) as agent:
        site = Site(agent, tmp_path)
        with killed_on_exit(site.haproxy, site.renderer):
            try:
                site.wait_for("web/p1 web/p2", reloads=0)
                site.deploy("web", 3)
                site.wait_for("web/p1 web/p2 web/p3", reloads=0)
                yield site
            finally:
                site.haproxy.terminate()  # Only the master stops its workers.


@pytest.mark.parametrize("is_own", [False, True])
def test_servers_that_change_during_a_reload_reach_the_new_process_without_another(site, is_own):
    with site.slow_reload((lambda: site.register("api", 9)) if is_own else site.reload):
        site.agent.http("/v1/agent/service/maintenance/web-1?enable=true", method="PUT")
        site.deploy("web", 4)
        site.wait_for("web/p2 web/p3 web/p4", reloads=0)
    site.assert_ends_with("web/p2 web/p3 web/p4" + " api/p9" * is_own, reloads=1)


def test_reload_that_haproxy_has_ignored_is_repeated(site):
    with site.slow_reload(site.reload):
        site.deploy("api", 9)
        marker = site.renderer.log.with_name(".haproxy.cfg.pending")
        wait_until(lambda: not marker.exists(), what="the end of the command")
    site.assert_ends_with("web/p1 web/p2 web/p3 api/p9", reloads=2)
