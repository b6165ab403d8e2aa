"""A rolling upgrade under load, from the previous release's Debian package to that of HEAD.

If HEAD is a patch release of that release, a rolling downgrade follows.
Uncommitted changes are not part of the package. Packages are kept in pytest's cache directory.
"""

import itertools
import subprocess
import time
import urllib.error
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from pathlib import Path
from typing import NamedTuple

import pytest
from dnslib import EDNS0, RCODE, DNSRecord

from tests.interop.packaged_cluster import CLIENTS, SERVERS, Host, packaged_cluster
from tests.interop.processes import wait_until
from tests.interop.releases import UPGRADED_RELEASE, debian_package
from tests.interop.repetition import repeating

pytestmark = pytest.mark.slow

DNS_TIMEOUT_S = 5.0
"""The default timeout of the C library's resolver."""


class Failure(NamedTuple):
    sent_at: float
    failed_at: float
    reason: str


class Load:
    """The DNS queries and writes that are sent to one agent, and their outcomes."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.answer_count = 0
        self.keys: list[str] = []
        """The acknowledged keys."""
        self.services: list[str] = []
        """The IDs of the acknowledged registrations."""
        self.failed_queries: list[Failure] = []
        self.failed_writes: list[Failure] = []
        self._numbers = itertools.count()

    def query(self) -> None:
        """Look up `web`. The answer must have every instance, even while its agent restarts."""
        sent_at = time.monotonic()
        if problem := dns_problem(self.host):
            self.failed_queries.append(Failure(sent_at, time.monotonic(), problem))
        else:
            self.answer_count += 1

    def write(self) -> None:
        """Write a new key or, every tenth time, register a new instance."""
        sent_at, number = time.monotonic(), next(self._numbers)
        name = f"{self.host.name}-{number}"
        try:
            if number % 10 == 0:
                self.host.http("/v1/agent/service/register", {"Name": "job", "ID": name})
                self.services.append(name)
            else:
                assert self.host.http(f"/v1/kv/load/{name}", name) is True
                self.keys.append(f"load/{name}")
        except (OSError, HTTPException) as error:
            body = error.read() if isinstance(error, urllib.error.HTTPError) else b""
            self.failed_writes.append(Failure(sent_at, time.monotonic(), f"{error} {body!r}"))


def dns_problem(host: Host) -> str:
    """Return what is wrong with the agent's answer for `web`, or "" if it has every instance."""
    question = DNSRecord.question("web.service.consul")
    question.add_ar(EDNS0(udp_len=1232))
    try:
        response = DNSRecord.parse(question.send(host.address, 8600, timeout=DNS_TIMEOUT_S))
    except OSError as error:
        return repr(error)
    addresses = sorted(str(record.rdata) for record in response.rr)
    is_complete = addresses == sorted((SERVERS | CLIENTS).values())
    return "" if is_complete else f"{RCODE[response.header.rcode]} {addresses}"


def wait_for_writes(loads: list[Load]) -> None:
    """Wait until every agent has acknowledged 30 more keys."""
    for load, goal in [(load, len(load.keys) + 30) for load in loads]:
        wait_until(
            lambda load=load, goal=goal: len(load.keys) >= goal,
            what=lambda load=load: f"writes on {load.host.name}: {load.failed_writes[-3:]}",
        )


def while_running(host: Host, failures: list[Failure]) -> list[Failure]:
    """Return the failures that do not overlap the agent's last restart, as timed by systemd."""
    stopped_at, ready_at = (
        int(host.machine.shell(f"systemctl show svcmesh --value -p {name}TimestampMonotonic")) / 1e6
        for name in ("ActiveExit", "ActiveEnter")
    )
    return [one for one in failures if one.failed_at < stopped_at or one.sent_at > ready_at]


def assert_nothing_is_lost(host: Host, loads: list[Load]) -> None:
    """Assert that the host's agent has every acknowledged key and registration."""
    entries = host.http("/v1/kv/load/?recurse&consistent")
    assert {key for load in loads for key in load.keys} <= {entry["Key"] for entry in entries}
    wait_until(
        lambda: host.http("/v1/kv/load/?recurse&stale") == entries,
        what=f"the keys in the replica that {host.name} reads",
    )
    services = {service for load in loads for service in load.services}
    wait_until(
        lambda: services <= {one["ServiceID"] for one in host.http("/v1/catalog/service/job")},
        what=f"the registrations on {host.name}",
    )


def is_allowed(host: Host, source: str) -> bool:
    return host.http(f"/v1/connect/intentions/check?source={source}&destination=web")["Allowed"]


def release_of(package: Path) -> str:
    """Return the version in a package's name, without the suffix of an unreleased build."""
    return package.name.split("_")[1].partition("~")[0]


def install_under_load(hosts: list[Host], package: Path, loads: list[Load]) -> None:
    """Install `package` on one host at a time, while every host gets queries and writes."""
    with repeating([action for load in loads for action in (load.query, load.write)]):
        wait_for_writes(loads)
        # Start with the leader, so that a server of the former release leads one of the other.
        leader = hosts[-1].http("/v1/status/leader").partition(":")[0]
        for host in sorted(hosts, key=lambda host: host.address != leader):
            host.install(package)
            host.wait_until_servers_are_healthy()
            wait_for_writes(loads)


def assert_no_query_failed(loads: list[Load], log_folder: Path) -> None:
    """Check each agent's DNS answers and log, and forget the failures during its restart."""
    for load in loads:
        (log_folder / f"{load.host.name}.log").write_text(load.host.journal())
    for load in loads:
        host = load.host
        print(  # noqa: T201 -- the summary that `pytest -s` shows
            f"{host.name}: {load.answer_count} DNS answers, {len(load.keys)} keys, "
            f"{len(load.services)} registrations; failed queries: {load.failed_queries}; "
            f"writes that failed outside its restart: {while_running(host, load.failed_writes)}"
        )
        assert "Traceback" not in host.journal(), f"see {log_folder}/{host.name}.log"
        assert while_running(host, load.failed_queries) == [], f"see the logs in {log_folder}"
        assert "no server is alive" not in host.journal().rpartition("Starting svcmesh")[2]
        load.failed_queries.clear()
        load.failed_writes.clear()


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # dnslib leaks its socket on a timeout
def test_rolling_package_upgrade_loses_no_write_and_fails_no_dns_query(
    tmp_path: Path, cache: pytest.Cache
) -> None:
    packages = cache.mkdir("debian-packages")
    with ThreadPoolExecutor() as pool:
        old, new = pool.map(debian_package, [UPGRADED_RELEASE, "HEAD"], [packages] * 2)
    versions = [package.name.split("_")[1] for package in (old, new)]
    subprocess.run(["dpkg", "--compare-versions", versions[0], "lt", versions[1]], check=True)
    is_patch_release = release_of(old).split(".")[:2] == release_of(new).split(".")[:2]

    with packaged_cluster(tmp_path, old, shared=packages) as hosts:
        client = hosts[-1]
        for host in hosts:
            wait_until(lambda host=host: not dns_problem(host), what=f"DNS on {host.name}")
        client.svcmesh("intention create -allow api web")
        wait_until(lambda: client.http("/v1/agent/connect/ca/leaf/web"), what="a leaf certificate")
        root_id = client.http("/v1/agent/connect/ca/roots")["ActiveRootID"]
        session = client.http("/v1/session/create", {})["ID"]
        assert client.http(f"/v1/kv/lock?acquire={session}", "held") is True

        loads = [Load(host) for host in hosts]
        for package in [new, old] if is_patch_release else [new]:
            install_under_load(hosts, package, loads)

            assert_no_query_failed(loads, tmp_path)
            for host in hosts:
                assert_nothing_is_lost(host, loads)
                assert len(host.machine.shell("ls -d /usr/lib/svcmesh/lib/*python3.*").split()) == 1
                assert (is_allowed(host, "api"), is_allowed(host, "other")) == (True, False)
                assert host.http("/v1/agent/connect/ca/roots")["ActiveRootID"] == root_id
                assert host.http("/v1/agent/connect/ca/leaf/api")["Service"] == "api"
                with pytest.raises(urllib.error.HTTPError, match="403"):
                    host.http("/v1/kv/lock", token="")
            assert client.http("/v1/kv/lock")[0]["Session"] == session
            members = [line.split() for line in client.svcmesh("members").splitlines()[1:]]
            expected = ("alive", release_of(package))
            assert [(row[2], row[4]) for row in members] == [expected] * len(hosts)
