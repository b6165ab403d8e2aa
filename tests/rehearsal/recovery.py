"""The manual's recovery from the loss of all servers, and the lookups that it must not fail."""

import json
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.interop.manual import block, quoted
from tests.interop.packaged_cluster import Host
from tests.interop.processes import wait_until
from tests.rehearsal.site import WITHIN_S, Site, write

PAGE = "recovery.md"
LOOK_UP = r'''#!/usr/bin/python3 -u
"""Looks up NAME four times a second, without retries, and prints whether it has ADDRESS."""
import socket, sys, time

name, address = sys.argv[1:]
labels = b"".join(bytes([len(one)]) + one.encode() for one in f"{name}.svcmesh.".split("."))
while True:
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(5)
        try:
            udp.sendto(b"id\1\0\0\1" + bytes(6) + labels + b"\0\1\0\1", ("127.0.0.1", 8600))
            response = udp.recv(4096)
            error = "" if socket.inet_aton(address) in response else f"code {response[3] & 15}"
        except OSError as failure:
            error = failure
    print(f"{time.strftime('%T')} {name} on {socket.gethostname()}: {error}" if error else "ok")
    time.sleep(0.25)
'''


def file_on(host: Host, path: str) -> Path:
    return Path(f"/proc/{host.machine.init_pid}/root{path}")


def api(host: Host, path: str, token: str) -> Any:  # JSON
    curl = f"curl -sS --fail-with-body -H 'X-Consul-Token: {token}'"
    return json.loads(host.machine.shell(f"{curl} 127.0.0.1:8500/v1/{path}"))


def repeat(site: Site, host: Host, script: str) -> str:
    """Run a script with the management token until it succeeds, and return its output."""
    runs = []

    def succeeds() -> bool:
        runs.append(host.machine.run("env", f"CONSUL_HTTP_TOKEN={site.token}", "sh", "-c", script))
        return runs[-1].returncode == 0

    wait_until(succeeds, what=lambda: str(runs[-1]), within_s=WITHIN_S, every_s=2)
    return runs[-1].stdout


def add_datacenter(site: Site) -> Host:
    """Create `dc2` with one server, which has the service `api`."""
    host = site.boot("far")
    site.install(host)
    token = site.admin("svcmesh join-token create -role=datacenter").strip()
    flags = f"-join-wan={site.s1.address} -datacenter=dc2"
    host.machine.shell(f"SVCMESH_JOIN_TOKEN={token} svcmesh init {flags}")
    repeat(site, host, "svcmesh services register -name=api -port=80")
    return host


def copy_backup(site: Site, *names: str, to: Host) -> None:
    """Create the files with the manual's commands, and copy them to /root on another host."""
    for name in names:
        site.admin(f"cd /root; {block('backup-recovery.md', name)}")
        shutil.copy(file_on(site.s1, f"/root/{name}"), file_on(to, "/root"))


@contextmanager
def no_failed_lookup(*lookups: tuple[Host, str, Host]) -> Iterator[None]:
    """Assert that, throughout the block, each (client, name, instance) resolves to the instance."""
    for client, name, instance in lookups:
        write(client, f"/srv/{name}.py", LOOK_UP, "755")
        unit = f"--unit=lookup-{name}.service -p StandardOutput=append:/srv/{name}.log"
        client.machine.shell(f"systemd-run {unit} /srv/{name}.py {name} {instance.address}")
    logs = [file_on(client, f"/srv/{name}.log") for client, name, _ in lookups]
    wait_until(lambda: all(log.read_text().endswith("ok\n" * 8) for log in logs), what="answers")
    for log in logs:
        log.write_text("")
    began_at = time.monotonic()
    yield
    for client, name, _ in lookups:
        assert client.machine.state(f"lookup-{name}.service") == "active"
        client.machine.shell(f"systemctl stop lookup-{name}.service")
    results = [line for log in logs for line in log.read_text().splitlines()]
    print(f"\n{len(results)} lookups in {time.monotonic() - began_at:.0f} s")  # noqa: T201 -- what `pytest -s` shows
    assert set(results) == {"ok"}, "\n".join(sorted(set(results)))


def restore_and_connect(site: Site, new: Host, *, lost: list[Host], remote: Host) -> None:
    client = site.w1
    output = new.machine.shell(f"cd /root; {block(PAGE, 'init -restore')}")
    print(f"\n{output}")  # noqa: T201 -- what `pytest -s` shows
    assert "Without -records" not in output

    join, join_wan = block(PAGE, "join -wan").splitlines()
    repeat(site, client, join.replace("NEW_SERVER", new.address))
    repeat(site, new, f"{quoted(PAGE, 'svcmesh catalog services')} | grep -x db")
    repeat(site, new, join_wan.replace("REMOTE_SERVER", remote.address))
    removals = block(PAGE, "force-leave -wan").splitlines()
    for host, command in zip((client, remote), removals, strict=True):
        for server in lost:
            removal = command.replace("NAME", server.name).partition("#")[0].strip()
            assert removal in output
            site.admin(removal, host)


def delete_agent_tokens(site: Site, *, lost: list[Host]) -> None:
    tokens = api(site.s1, "acl/tokens", site.token)
    delete = quoted("cluster-operations.md", "svcmesh acl token delete -accessor-id=ID")
    for server in lost:
        (token,) = (one for one in tokens if f"Agent token of {server.name}" in one["Description"])
        site.admin(delete.replace("ID", token["AccessorID"]))


def enable_backups_and_monitoring(site: Site, *, lost: list[Host]) -> None:
    """Set up both on the new servers, and wait for a backup and for the scrapes."""
    for old, new in zip(lost, site.servers, strict=True):
        site.enable_scraping(new)
        moved = f"sed -i 's/\"{old.address}\\b/\"{new.address}/'"
        site.lb.machine.shell(f"{moved} /etc/prometheus/prometheus.yml")
    site.lb.machine.shell("systemctl kill -s HUP monitor")
    for new in site.servers:
        write(new, "/etc/default/svcmesh-snapshot", f"CONSUL_HTTP_TOKEN={site.token}", "600")
        new.machine.shell(quoted("backup-recovery.md", "systemctl enable --now svcmesh-snapshot"))
    folders = [file_on(server, "/var/backups/svcmesh") for server in site.servers]
    wait_until(
        lambda: any(any(one.glob("*.snap")) for one in folders), what="a backup", within_s=WITHIN_S
    )
    wait_until(
        lambda: len(site.query("up == 1")) == 2 * len(site.servers),
        what="scrapes",
        within_s=WITHIN_S,
        every_s=1,
    )
