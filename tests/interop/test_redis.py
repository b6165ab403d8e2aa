"""Follows the manual's recipes for a database's primary, with two Redis servers."""

import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from tests.interop.browser import Browser
from tests.interop.manual import block
from tests.interop.processes import (
    PATIENCE_S,
    Child,
    Svcmesh,
    killed_on_exit,
    require_program,
    running,
    wait_until,
)

pytestmark = pytest.mark.interop

FIRST, SECOND, APP = "127.0.83.71", "127.0.83.72", "127.0.83.73"
UI = f"http://{APP}:8500/ui/dc1"


def recipe(text, address):
    return block("database-primary.md", text).replace("127.0.0.1", address)


def output(*command):
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S).stdout


def svcmesh(command, *args):
    return output(sys.executable, "-m", "svcmesh_cli", command, f"-http-addr={APP}:8500", *args)


def wait_for_roles(**addresses):
    def lookup():
        dig = recipe("dig @", APP)
        return {tag: output(*dig.replace("primary", tag).split()).strip() for tag in addresses}

    wait_until(lambda: lookup() == addresses, what=lambda: str(lookup()), every_s=0.25)


def start_redis(folder, address):
    command = [require_program("redis-server"), "--bind", address, "--save", ""]
    command += ["--replica-announce-ip", address, "--repl-diskless-sync-delay", "0"]
    if address != FIRST:
        command += ["--replicaof", FIRST, "6379"]
    return Child(
        [*command, "--dbfilename", f"{address}.rdb"], folder / f"{address}.log", cwd=folder
    )


def start_sentinel(folder, address):
    config = folder / f"sentinel-{address}.conf"
    config.write_text(
        f"bind {address}\nsentinel announce-ip {address}\nsentinel monitor db {FIRST} 6379 2\n"
        "sentinel down-after-milliseconds db 2000\nsentinel failover-timeout db 3000\n"
    )
    return Child(
        ["redis-server", str(config), "--sentinel"], config.with_suffix(".log"), cwd=folder
    )


def wait_for_reply(expected, address, command):
    args = ["redis-cli", "-h", address, *command.split()]
    wait_until(lambda: expected in output(*args), what=f"{expected} on {address}", every_s=0.25)


@contextmanager
def cluster(tmp_path, recipe_text):
    """Yield the agent of a host without a database, and the Redis servers by address."""
    require_program("dig")
    with ExitStack() as stack:
        app = stack.enter_context(
            running(Svcmesh("app-1", APP, tmp_path, "-ui", "-server", "-bootstrap-expect=1"))
        )
        servers = {}
        for name, address in ("db-1", FIRST), ("db-2", SECOND):
            servers[address] = start_redis(tmp_path, address)
            stack.enter_context(killed_on_exit(servers[address]))
            config = recipe(recipe_text, address)
            agent = Svcmesh(name, address, tmp_path, f"-retry-join={APP}", f"-hcl={config}")
            stack.enter_context(killed_on_exit(agent))
        yield app, servers


@pytest.fixture
def hosts(tmp_path):
    with cluster(tmp_path, "grep -x slave") as started:
        yield started


@pytest.fixture
def hosts_with_sentinels(tmp_path):
    with cluster(tmp_path, "sentinel") as (app, servers), ExitStack() as stack:
        wait_for_reply("connected", SECOND, "role")
        sentinels = {}
        for address in FIRST, SECOND, APP:
            sentinels[address] = start_sentinel(tmp_path, address)
            stack.enter_context(killed_on_exit(sentinels[address]))
        for address in sentinels:
            wait_for_reply("slaves=1,sentinels=3", address, "-p 26379 info sentinel")
        yield app, servers, sentinels


def catalog_problems(agent):
    """Return what `doctor` reports, except about the machine that runs the test."""
    details = agent.http("/v1/agent/doctor")["Details"]
    return [one for one in details if one["Subject"] in ("service", "routing", "node")]


def test_primary_name_follows_a_switchover_and_its_outage_names_the_cause(hosts, tmp_path):
    app, servers = hosts
    wait_for_roles(primary=FIRST, replica=SECOND)
    assert catalog_problems(app) == []

    failover = recipe("failover", FIRST).split()
    wait_until(lambda: output(*failover).strip() == "OK", what="an online replica", every_s=0.25)
    wait_for_roles(primary=SECOND, replica=FIRST)
    assert catalog_problems(app) == []

    with Browser(tmp_path) as browser:
        page = browser.open(f"{UI}/services/db/instances/db-2/db")
        page.wait_for("Tag on", "Tag off", "Included in DNS")

        servers[SECOND].kill()
        wait_for_roles(primary="", replica=FIRST)
        page.go(UI)
        headline = "primary.db is down: db-2 failed a health check"
        wait_until(lambda: page.text("h1") == headline, what=page.text)
        page.resize(390)
        assert page.run("document.documentElement.scrollWidth") == 390
        page.go(f"{UI}/services/db")
        page.wait_for("replica.db.service.consul", "no healthy instance for the name primary.db")
        assert page.errors == []
    wait_for_roles(primary="")  # An outage lasts only while the name is looked up.
    explanation = svcmesh("why", "primary.db")
    assert explanation.startswith("primary.db.service.consul resolves to no instance")
    assert "db-2: db lost the tag primary" in explanation
    assert "Connection refused" in explanation


def test_former_primary_never_gets_its_tag_back_after_a_failover(hosts_with_sentinels, tmp_path):
    app, servers, sentinels = hosts_with_sentinels

    def healthy():
        return {one["Node"]["Address"] for one in app.http("/v1/health/service/db?passing")}

    def promotions(node):
        return (tmp_path / f"{node}.log").read_text().count('Tag "primary" is on')

    wait_for_roles(primary=FIRST, replica=SECOND)
    # The Sentinel on the same host misses the failover, as in a reboot.
    crashed = servers[FIRST], sentinels[FIRST]
    for child in crashed:
        child.kill()
    wait_for_roles(primary=SECOND, replica="")
    before = promotions("db-1")
    for child in crashed:
        child.begin()
    wait_for_roles(primary=SECOND, replica=FIRST)
    assert promotions("db-1") == before

    servers[SECOND].process.send_signal(signal.SIGSTOP)
    wait_until(lambda: healthy() == {FIRST}, what="the hung primary is critical", within_s=15)
    wait_for_roles(primary=FIRST, replica="")
    assert promotions("db-1") > before
    before = promotions("db-2")
    servers[SECOND].process.send_signal(signal.SIGCONT)
    wait_for_roles(primary=FIRST, replica=SECOND)
    assert promotions("db-2") == before
