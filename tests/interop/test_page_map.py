"""Tests the web UI's map in Chromium, with real agents in two datacenters and ACLs enabled.

The tests share one cluster and run in order. The last ones stop its servers.
"""

import json
import signal
import time
from urllib.parse import quote

import pytest

from tests.interop.browser import Browser
from tests.interop.processes import Svcmesh, killed_on_exit, wait_until
from tests.interop.releases import PREVIOUS_RELEASE, earlier_release

pytestmark = pytest.mark.interop

ADDRESS = "127.0.199."
HOSTILE = "<img src=x onerror=alert(1)>"
ROOT = "6f1c0a52-0d5b-4d5e-9d53-1b7a4f0c2e11"
DELAY_S_MAX = 2.0
SERVER = "-server", "-bootstrap"
DC2 = *SERVER, "-datacenter=dc2", "-retry-interval-wan=1s"
LOCAL_FLAGS = (
    f"-retry-join={ADDRESS}1",
    "-retry-interval=1s",
    "-hcl=gossip_lan { suspicion_mult = 6 }",
    '-hcl=acl { enabled = true, default_policy = "deny" }',
    f'-hcl=acl {{ tokens {{ initial_management = "{ROOT}", agent = "{ROOT}" }} }}',
)
HOSTS = ["server", "app-1", "app-2", "app-3", HOSTILE]


def start(directory, name, number, zone, *flags, tree=None):
    flags = "-ui", f'-hcl=locality {{ region = "eu", zone = "{zone}" }}', *flags
    program = "svcmesh_cli" if tree else "tests.interop.patient"
    return Svcmesh(name, f"{ADDRESS}{number}", directory, *flags, tree=tree, program=program)


class Cluster:
    """A server and three clients in two zones, an external node, and a second datacenter."""

    def __init__(self, directory):
        def start_local(name, number, zone, *flags):
            return start(directory, name, number, zone, *flags, *LOCAL_FLAGS)

        self.server = start_local("server", 1, "a", *SERVER)
        self.app1 = start_local("app-1", 2, "a", f"-node-meta=rack:{HOSTILE}")
        self.app2, self.app3 = start_local("app-2", 3, "b"), start_local("app-3", 4, "b")
        self.remote = start(directory, "remote", 5, "c", *DC2, f"-retry-join-wan={ADDRESS}1")
        self.agents = self.server, self.app1, self.app2, self.app3, self.remote

    def get(self, path):
        return self.app1.http(f"/v1/{path}", token=ROOT)

    def put(self, agent, path, **body):
        return agent.http(f"/v1/{path}", method="PUT", body=body, token=ROOT)

    def fill(self):
        self.app1.wait_until_synced()
        wait_until(lambda: len(self.get("catalog/nodes")) == 4, what=self.app1.output)
        for agent, name in ((self.app1, "web"), (self.app2, "db")):
            check = {"TTL": "1h", "Status": "passing"}
            self.put(agent, "agent/service/register", Name=name, Check=check)
        self.put(self.server, "catalog/register", Node=HOSTILE, Address="10.0.0.1")
        wait_until(lambda: len(self.get("agent/datacenters")) == 2, what=self.remote.output)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("agents"))
    with killed_on_exit(*cluster.agents):
        cluster.fill()
        yield cluster


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    with Browser(tmp_path_factory.mktemp("browser")) as browser:
        yield browser


@pytest.fixture
def visit(browser, cluster):
    """Return a function that opens a page of app-1's web UI with a token."""
    base = f"http://{cluster.app1.address}:8500/ui/"
    page = browser.open(f"{base}dc1/manual")

    def visit(path="", token=ROOT, may_fail=()):
        page.may_fail += may_fail
        wait_until(lambda: page.read("location.href").startswith(base), what="the agent's origin")
        page.run(f"sessionStorage.token = '{token}'; window.isOld = true")
        page.go(base + path)
        wait_until(lambda: page.read("!window.isOld"), what="the page is replaced")
        page.wait_for(" host")
        return page

    yield visit
    assert page.errors == []
    page.close()


def tiles(page, selector=".members a"):
    """Return each tile's accessible name by host name, in the order of the map."""
    return dict(
        page.run(f"[...document.querySelectorAll('{selector}')].map((a) => [a.key, a.ariaLabel])")
    )


def wait_for_tile(page, name, text):
    wait_until(lambda: text in tiles(page).get(name, ""), what=lambda: f"{text} in {tiles(page)}")


def groups(page):
    return page.run(
        """[...document.querySelectorAll(".group")].map((group) =>
            [group.ariaLabel, ...[...group.querySelectorAll(".members a")].map((a) => a.key)])"""
    )


def places(page):
    return page.run(
        """[...document.querySelectorAll(".members a")].map((a) => {
            const { x, y } = a.getBoundingClientRect();
            return [a.key, x, y];
        })"""
    )


def test_hosts_are_grouped_by_zone_and_the_leader_is_marked(visit):
    page = visit()
    wait_for_tile(page, "server", "server, leader, healthy")
    wait_for_tile(page, HOSTILE, "unknown, has no agent and no health check")
    assert groups(page) == [["a", "server", "app-1"], ["b", "app-2", "app-3"], ["No zone", HOSTILE]]


def test_markup_in_names_and_metadata_stays_text(visit):
    page = visit("dc1/nodes")
    page.run(
        """const list = document.querySelector(".cluster-map select");
        list.value = "meta.rack";
        list.dispatchEvent(new Event("change"));"""
    )
    assert groups(page)[0] == [HOSTILE, "app-1"]
    assert page.run("location.search") == "?group=meta.rack"
    _, x, y = next(one for one in places(page) if one[0] == HOSTILE)
    page.call("Input.dispatchMouseEvent", type="mouseMoved", x=x + 5, y=y + 5)
    wait_until(lambda: f"{HOSTILE} unknown" in page.text(".tooltip"), what="a tooltip appears")
    assert page.run("document.querySelectorAll('img').length") == 0
    for kind in ("mousePressed", "mouseReleased"):
        page.call(
            "Input.dispatchMouseEvent", type=kind, x=x + 5, y=y + 5, button="left", clickCount=1
        )
    page.wait_for(HOSTILE, "Node checks")


def test_filter_highlights_its_matches_and_keeps_the_other_tiles(visit):
    page = visit(f"dc1/nodes?filter={quote('zone=b')}")
    page.wait_for("2 of 5 nodes")
    assert [*tiles(page, ".filtered .match")] == ["app-2", "app-3"]
    assert [*tiles(page)] == HOSTS


def test_keyboard_reaches_a_failing_host_and_opens_it(cluster, visit):
    page = visit()
    cluster.put(cluster.app2, "agent/check/fail/service:db?note=disk%20full")
    wait_for_tile(page, "app-2", "alive, with a failing check, db: disk full")
    page.run("document.querySelector('.cluster-map select').focus()")
    for key, name in (
        ("Tab", "server"), ("ArrowDown", "app-1"), ("ArrowRight", "app-2"), ("Home", "server"),
        ("PageDown", "app-2"),
    ):  # fmt: skip
        page.press(key)
        assert page.run("document.activeElement.key") == name
    assert "db: disk full" in page.text(".tooltip")
    page.press("Escape")
    assert page.text(".tooltip") == ""
    page.press("Enter")
    page.wait_for("app-2", "Node checks")


def test_header_shows_an_outage_on_other_pages(visit):
    page = visit()
    page.go(page.run("location.origin") + "/ui/dc1/kv/")
    page.wait_for("There are no keys")
    wait_until(lambda: "1 outage" in page.text(".status"), what=lambda: page.text("#top"))


def test_narrow_token_sees_only_its_hosts_and_not_the_failing_service(cluster, visit):
    rules = 'node_prefix "app-" { policy = "read" } service "web" { policy = "read" }'
    cluster.put(cluster.server, "acl/policy", Name="narrow", Rules=rules)
    token = cluster.put(cluster.server, "acl/token", Policies=[{"Name": "narrow"}])["SecretID"]
    wait_until(lambda: cluster.app1.http("/v1/catalog/nodes", token=token), what="the token works")
    page = visit("dc1/nodes", token)
    assert tiles(page) == {name: f"{name}, healthy" for name in ("app-1", "app-2", "app-3")}
    cluster.put(cluster.app2, "agent/check/pass/service:db")


def test_anonymous_banner_appears_only_on_an_empty_first_page(cluster, visit):
    visit(token="").wait_for("You are browsing anonymously", "Your token cannot read any host")
    assert "anonymously" not in visit("dc1/nodes", token="").wait_for("cannot read any host")
    anonymous = "acl/token/00000000-0000-0000-0000-000000000002"
    cluster.put(cluster.server, anonymous, Policies=[{"Name": "narrow"}])
    wait_until(lambda: cluster.app1.http("/v1/catalog/nodes"), what="the policy applies")
    page = visit(token="")
    assert "anonymously" not in page.wait_for("3 hosts")
    wait_until(lambda: page.text("#top .login") == "Log in", what="the header offers a login")


def test_remote_datacenter_is_drawn_even_if_it_runs_the_previous_release(browser, tmp_path):
    tree = earlier_release(PREVIOUS_RELEASE, tmp_path)
    new = start(tmp_path, "new", 6, "a", *SERVER)
    old = start(tmp_path, "old", 7, "c", *DC2, f"-retry-join-wan={new.address}", tree=tree)
    with killed_on_exit(new, old):
        wait_until(lambda: new.http("/v1/catalog/nodes?dc=dc2"), what=old.output)
        page = browser.open(f"http://{new.address}:8500/ui/dc2/nodes")
        wait_for_tile(page, "old", "healthy")
        assert groups(page) == [["c", "old"]]
        assert page.errors == []
        page.close()


def test_silent_host_turns_suspected_then_failed_in_place(cluster, visit):
    page = visit()
    wait_for_tile(page, "app-3", "healthy")
    before = places(page)
    cluster.app3.process.send_signal(signal.SIGSTOP)
    for verdict, state in (("suspected by", "suspected"), ("declared failed by", "failed")):
        wait_until(
            lambda verdict=verdict: (
                verdict in json.dumps(cluster.get("agent/why/app-3")["Timeline"])
            ),
            what=f"app-1 has the verdict {state}",
        )
        decided_at = time.monotonic()
        wait_for_tile(page, "app-3", f"app-3, {state}, {verdict}")
        assert time.monotonic() - decided_at < DELAY_S_MAX
    page.wait_for("app-3 does not answer")
    assert places(page) == before


def test_host_that_left_keeps_its_tile_and_its_page(cluster, visit):
    page = visit()
    cluster.put(cluster.server, "agent/force-leave/app-3")
    wait_for_tile(page, "app-3", "app-3, left")
    assert groups(page)[1] == ["b", "app-2", "app-3"]
    page.click("app-3", ".members a")
    page.wait_for("It has left the cluster", "Gossip history")


def test_lost_datacenter_turns_unreachable(cluster, visit):
    page = visit()
    wait_until(lambda: page.text(".neighbors a").endswith(" ms"), what=page.text)
    cluster.remote.kill()
    wait_until(lambda: page.text(".neighbors .down") == "dc2\nunreachable", what=page.text)


def test_map_stays_live_without_servers_and_other_datacenters_are_unknown(cluster, visit):
    cluster.server.kill()
    page = visit(may_fail=["/v1/acl/token/self"])
    wait_for_tile(page, "server", "server, server, failed")
    cluster.put(cluster.app2, "agent/maintenance?enable=true&reason=upgrade")
    wait_for_tile(page, "app-2", "in maintenance, upgrade")
    wait_until(lambda: page.text(".neighbors a") == "dc2\nunknown", what=page.text)
    wait_until(lambda: page.text(".who"), what="the request for the token's name fails")
    assert page.text(".who") == "Token name unavailable"
