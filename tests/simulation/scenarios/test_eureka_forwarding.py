"""docs/integrate/eureka.md: an instance follows its own host, whichever agent its client asks."""

import asyncio

import pytest
from aiohttp import web

from tests.simulation.cluster import GOSSIP, RPC
from tests.simulation.eureka import PORT, EurekaRequest
from tests.simulation.kernel.event_loop import EventLoop
from tests.simulation.kernel.processes import Process

pytestmark = pytest.mark.slow

OPEN = {"ports": {"eureka": PORT}, "addresses": {"http": "0.0.0.0"}}
CLOSED = {"ports": {"eureka": PORT}}


class App:
    """The Eureka client of an instance on `host`, which has drawn the agent on `asked`."""

    def __init__(self, cluster, host, asked, **options):
        self._cluster, self._host = cluster, host
        self.options = {"to": asked.ip} | options

    def send(self, method, path="SHOP/one", body=None):
        return EurekaRequest(self._host, method, path, body, **self.options).wait().status

    def register(self, address=None, **fields):
        address = address or self._host.ip
        instance = {"instanceId": "one", "app": "SHOP", "hostName": address, "ipAddr": address}
        instance |= {"port": {"$": 80}, "dataCenterInfo": {"name": "MyOwn"}} | fields
        return self.send("POST", "SHOP", {"instance": instance})

    def nodes(self):
        """Return the nodes that have the instance, once the agents agree."""
        self._cluster.advance(2)
        return [one["Node"] for one in self._cluster["s1"].get("catalog/service/shop")]


def other_program(host, *, status=204, headers=None):
    """Listen on the Eureka port of `host`, and return the list that collects the requests."""
    requests = []

    async def receive(request):
        requests.append(request)
        return web.Response(status=status, headers=headers)

    async def serve():
        await asyncio.get_running_loop().create_server(web.Server(receive), host.ip, PORT)
        await asyncio.Event().wait()

    Process(host, lambda: EventLoop().run_until_complete(serve()))
    return requests


def block_catalog(cluster, node):
    for port in RPC, GOSSIP:
        cluster.isolate(node, traffic=port)


def token_for(server, rules):
    policy = server.put("acl/policy", {"Name": f"p{len(rules)}", "Rules": rules})
    return server.put("acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]


@pytest.mark.parametrize("prefix", ["/eureka/apps/", "http://eureka:8761/eureka/v2/apps/"])
def test_instance_follows_the_maintenance_mode_of_its_own_host_only(cluster, prefix):
    server, asked, own = cluster.start("s1 c1 c2", **OPEN)
    app = App(cluster, own, asked, prefix=prefix)
    assert (app.register(), app.nodes()) == (204, ["c2"])
    for node, ports in (asked, [80]), (own, []):
        node.put("agent/maintenance?enable=true")
        assert app.send("PUT") == 200
        cluster.advance(2)
        assert server.dns("shop.service").values == ports


def test_every_write_reaches_the_instance_before_the_catalog_shows_it(cluster):
    _, asked, own = cluster.start("s1 c1 c2", **OPEN)
    app = App(cluster, own, asked)
    block_catalog(cluster, asked)
    assert app.register() == 204
    assert asked.get("catalog/service/shop") == []
    assert app.send("PUT", "SHOP/one/status?value=OUT_OF_SERVICE") == 200
    assert own.dns("shop.service").values == []
    assert app.send("DELETE", "SHOP/one/status?value=UP") == 200
    assert own.dns("shop.service").values == [80]
    assert app.send("PUT", "SHOP/one/metadata?color=light%20blue") == 200
    assert own.get("catalog/service/shop")[0]["ServiceMeta"]["color"] == "light blue"
    assert (app.send("DELETE"), app.nodes()) == (200, [])
    assert (app.send("PUT"), app.send("DELETE")) == (404, 404)


def test_client_can_move_to_a_third_agent_without_registering_again(cluster):
    server, asked, own = cluster.start("s1 c1 c2", **OPEN)
    assert App(cluster, own, asked).register() == 204
    cluster.advance(2)
    app = App(cluster, own, server)
    assert (app.send("PUT"), app.send("DELETE"), app.nodes()) == (200, 200, [])


@pytest.mark.parametrize("outage_s", [0, 30])
def test_instance_registers_elsewhere_while_its_agent_is_down_and_then_returns(cluster, outage_s):
    _, asked, own = cluster.start("s1 c1 c2", **OPEN)
    app = App(cluster, own, asked)
    own.kill()
    cluster.advance(outage_s)
    assert (app.register(), app.send("PUT"), app.nodes()) == (204, 200, ["c1"])
    own.start()
    cluster.wait_until(lambda: app.send("PUT") == 404)
    assert (app.register(), app.send("PUT"), app.nodes()) == (204, 200, ["c2"])


def test_heartbeat_keeps_the_lease_until_the_instance_has_moved(cluster):
    server, asked, own = cluster.start("s1 c1 c2", **OPEN)
    app = App(cluster, own, asked)
    own.kill()
    assert app.register(leaseInfo={"durationInSecs": 30}) == 204
    own.start()
    for _ in cluster.during(60, every_s=10):
        status = app.send("PUT")
        assert server.dns("shop.service").values == [80]
    assert status == 404


def test_instance_does_not_move_out_of_an_operators_maintenance_mode(cluster):
    server, asked, own = cluster.start("s1 c1 c2", **OPEN)
    app = App(cluster, own, asked)
    own.kill()
    assert app.register() == 204
    [service_id] = asked.get("agent/services")
    asked.put(f"agent/service/maintenance/{service_id}?enable=true")
    own.start()
    cluster.advance(5)
    assert (app.send("PUT"), app.register(), app.nodes()) == (200, 204, ["c1"])
    assert server.dns("shop.service").values == []
    asked.put(f"agent/service/maintenance/{service_id}?enable=false")
    assert (app.send("PUT"), app.register(), app.nodes()) == (404, 204, ["c2"])


def test_instance_moves_with_its_status_override(cluster):
    server, asked, own = cluster.start("s1 c1 c2", **OPEN)
    app = App(cluster, own, asked)
    own.kill()
    assert (app.register(), app.send("PUT", "SHOP/one/status?value=OUT_OF_SERVICE")) == (204, 200)
    own.start()
    cluster.advance(5)
    assert (app.send("PUT"), app.register(), app.nodes()) == (404, 204, ["c2"])
    assert server.dns("shop.service").values == []


def test_firewall_before_the_own_agent_delays_only_one_write_a_minute(cluster):
    _, asked, own = cluster.start("s1 c1 c2", **OPEN)
    app = App(cluster, cluster["s1"], asked)
    cluster.drop(asked, own, PORT)
    began_at = cluster.now
    assert (app.register(own.ip), app.send("PUT"), app.send("PUT")) == (204, 200, 200)
    assert cluster.now - began_at < 4
    assert app.nodes() == ["c1"]
    cluster.heal()
    cluster.advance(60)
    assert (app.send("PUT"), app.register(own.ip), app.nodes()) == (404, 204, ["c2"])


def test_host_outside_the_cluster_gets_no_request(cluster):
    server, asked = cluster.start("s1 c1", **OPEN)
    [outside] = cluster.start_unrelated("s9")
    requests = other_program(outside)
    server.put("catalog/register", {"Node": "external", "Address": outside.ip})
    cluster.advance(2)
    app = App(cluster, server, asked)
    assert (app.register(outside.ip), app.nodes(), requests) == (204, ["c1"], [])


def test_redirect_is_not_followed(cluster):
    server, asked, own = cluster.start("s1 c1 c2", **OPEN)
    [outside] = cluster.start_unrelated("s9")
    own.kill()
    location = {"Location": f"http://{outside.ip}:{PORT}/eureka/apps/SHOP"}
    redirected, requests = other_program(own, status=307, headers=location), other_program(outside)
    app = App(cluster, server, asked)
    assert (app.register(own.ip), app.nodes()) == (204, ["c1"])
    assert (len(redirected), requests) == (1, [])


@pytest.mark.parametrize("settings", [{}, CLOSED], ids=["no Eureka", "only on loopback"])
def test_other_program_on_the_port_of_a_member_gets_no_request(cluster, settings):
    _, asked = cluster.start("s1 c1", **OPEN)
    [own] = cluster.start("c2", **settings)
    requests, app = other_program(own), App(cluster, own, asked, token="secret")
    assert (app.register(), app.nodes(), requests) == (204, ["c1"], [])


def test_failed_member_gets_no_request(cluster):
    _, asked, own = cluster.start("s1 c1 c2", **OPEN)
    own.kill()
    cluster.wait_until(lambda: "c2" not in asked.members())
    requests, app = other_program(own), App(cluster, own, asked)
    assert (app.register(), app.nodes(), requests) == (204, ["c1"], [])


def test_caller_that_an_agent_refuses_cannot_write_to_it_through_another(cluster):
    server, asked = cluster.start("s1 c1", **OPEN)
    writers = {"allow_write_http_from": ["127.0.0.0/8", f"{asked.ip}/32"]}
    [narrow] = cluster.start("c2", **OPEN, http_config=writers)
    assert App(cluster, server, narrow).register(narrow.ip) == 403
    app = App(cluster, server, asked)
    assert (app.register(narrow.ip), app.nodes()) == (204, ["c1"])


@pytest.mark.parametrize(
    ("to", "token", "node"),
    [("127.0.0.1", "secret", "c1"), ("10.1.1.1", "secret", "c1"), ("127.0.0.1", "", "c2")],
)
def test_token_from_the_agents_own_host_stays_there(cluster, to, token, node):
    _, asked, other = cluster.start("s1 c1 c2", **OPEN)
    app = App(cluster, asked, asked, to=to, token=token)
    assert (app.register(other.ip), app.nodes()) == (204, [node])


def test_write_is_not_forwarded_twice(cluster):
    server, asked, own = cluster.start("s1 c1 c2", **OPEN)
    app = App(cluster, server, asked)
    # The instance moves to s1 while c1 hears nothing of it, so c1 still forwards to c2.
    assert (app.register(own.ip), app.nodes()) == (204, ["c2"])
    block_catalog(cluster, asked)
    moved = App(cluster, server, server)
    assert (moved.register(), moved.nodes()) == (204, ["s1"])
    assert (app.send("DELETE"), app.nodes()) == (404, ["s1"])


def test_both_agents_check_the_token(cluster):
    server, asked, own = cluster.start("s1 c1 c2", secure=True, **OPEN)
    allowed = token_for(server, 'service "shop" { policy = "write" }')
    denied = token_for(server, 'service "other" { policy = "write" }')

    def register(token):
        app = App(cluster, own, asked, token=token)
        return app.register(), app.nodes()

    assert [register(one) for one in (denied, "")] == [(403, [])] * 2
    # The default token of one agent does not count on the other.
    own.put("agent/token/default", {"Token": allowed})
    assert register("") == (403, [])
    own.put("agent/token/default", {"Token": denied})
    asked.put("agent/token/default", {"Token": allowed})
    assert register("") == (204, ["c1"])

    assert register(allowed) == (204, ["c2"])
    for token, status in (denied, 403), ("", 404), (allowed, 200):
        assert App(cluster, own, asked, token=token).send("DELETE") == status
