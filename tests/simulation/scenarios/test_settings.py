"""Settings in a configuration file take effect on a running agent, and after a reload."""

import json
import signal
from base64 import b64encode
from contextlib import suppress

import dnslib
import pytest

from tests.simulation.clients import NXDOMAIN, SERVFAIL
from tests.simulation.cluster import RPC
from tests.simulation.kernel.network import Host
from tests.simulation.kernel.sockets import TcpSocket, UdpSocket
from tests.simulation.node import FAILED, LEFT

pytestmark = pytest.mark.slow


def reload(cluster, node, **settings):
    node.settings |= settings
    node.reload()
    cluster.advance(1)


def send_query(source, ip, name, record_type="A"):
    """Send a query without EDNS0, and return its socket."""
    sock = UdpSocket(host=source)
    sock.sendto(dnslib.DNSRecord.question(name, record_type).pack(), (ip, 8600))
    return sock


def dig(cluster, node, name, record_type="A"):
    with send_query(node, "127.0.0.1", name, record_type) as sock:
        cluster.wait_until(sock.is_readable, within_s=5)
        return dnslib.DNSRecord.parse(sock.recv(4096))


def connect(source, node, port):
    sock = TcpSocket(host=source)
    with suppress(BlockingIOError):
        sock.connect((node.ip, port))
    return sock


def test_dns_settings_apply_to_local_remote_and_prepared_names(cluster):
    s1, t1 = cluster.start("s1 t1", node_meta={"rack": "a"})
    for node in s1, t1:
        for number in range(5):
            node.register("web", 80, ID=f"web{number}", Address=f"10.9.0.{number}", Tags=["v1"])
        node.register("db", 81, Check={"TTL": "1h", "Status": "warning"})
        node.post("query", {"Name": "q", "Service": {"Service": "web"}})
    kinds = "web.service", "v1.web.service", "q.query"
    names = [f"{kind}.{datacenter}.consul" for kind in kinds for datacenter in ("dc1", "dc2")]

    def answers():
        responses = [dig(cluster, s1, name) for name in names]
        return {(len(one.rr), one.rr[0].ttl, one.header.tc) for one in responses}

    def db_records():
        responses = [dig(cluster, s1, f"db.service.{dc}.consul", "SRV") for dc in ("dc1", "dc2")]
        return {tuple(dnslib.QTYPE[rr.rtype] for rr in (*one.rr, *one.ar)) for one in responses}

    assert answers() == {(3, 0, 0)}
    assert db_records() == {("SRV", "A", "TXT", "TXT")}
    soa = {"refresh": 1, "retry": 2, "expire": 3, "min_ttl": 4}
    dns = {"udp_answer_limit": 4, "enable_truncate": True, "enable_additional_node_meta_txt": False}
    ttls = {"service_ttl": {"we*": "7s", "*": "1s"}, "node_ttl": "9s", "soa": soa}
    reload(cluster, s1, dns_config=dns | ttls)
    assert answers() == {(4, 7, 1)}
    assert db_records() == {("SRV", "A")}
    for name in "s1.node.consul", "t1.node.dc2.consul", "0a090001.addr.dc1.consul":
        assert dig(cluster, s1, name).rr[0].ttl == 9
    for name in "none.service.consul", "none.service.dc2.consul", "none.query.consul":
        [authority] = dig(cluster, s1, name).auth
        assert (authority.ttl, authority.rdata.times[1:]) == (4, (1, 2, 3, 4))
    reload(cluster, s1, dns_config={"a_record_limit": 2, "only_passing": True})
    assert answers() == {(2, 0, 0)}
    assert db_records() == {()}


def test_recursor_settings_apply_after_a_reload(cluster):
    [s1] = cluster.start("s1")
    recursors = [UdpSocket(host=Host(f"r{n}", "dc1", f"10.1.9.{n}")) for n in (1, 2)]
    for recursor in recursors:
        recursor.bind(("0.0.0.0", 53))

    def asked(*, silent=()):
        """Look up a name, and return the numbers of the recursors that got the query in 0.5 s."""
        found = []
        with send_query(s1, "127.0.0.1", "a.example"):
            for _ in cluster.during(0.5, every_s=0.1):
                for number, recursor in enumerate(recursors, 1):
                    if recursor.is_readable():
                        packet, source = recursor.recvfrom(4096)
                        found.append(number)
                        reply = dnslib.DNSRecord.parse(packet).reply()
                        reply.add_answer(*dnslib.RR.fromZone("a.example 60 A 10.9.0.1"))
                        if number not in silent:
                            recursor.sendto(reply.pack(), source)
        return found

    reload(cluster, s1, recursors=["10.1.9.1", "10.1.9.2"])
    assert [asked(), asked()] == [[1], []]
    uncached = {"enable_recursor_cache": False}
    reload(cluster, s1, dns_config=uncached | {"recursor_strategy": "random"})
    assert {tuple(asked()) for _ in range(12)} == {(1,), (2,)}
    reload(cluster, s1, dns_config=uncached | {"recursor_timeout": "200ms"})
    assert asked(silent=[1])[-1] == 2


def test_response_rate_limit_truncates_or_drops_the_excess(cluster):
    [s1] = cluster.start("s1", client_addr="127.0.0.1 10.1.0.1")
    client = Host("client", "dc1", "10.1.9.1")

    def truncation_flags():
        sockets = [send_query(client, s1.ip, "s1.node.consul") for _ in range(10)]
        cluster.advance(0.1)
        packets = [one.recv(512) for one in sockets if one.is_readable()]
        return sorted(dnslib.DNSRecord.parse(packet).header.tc for packet in packets)

    assert truncation_flags() == [0] * 10
    reload(cluster, s1, dns_config={"response_rate_limit": 2, "response_rate_slip": 4})
    assert truncation_flags() == [0, 0, 1, 1]


def test_staleness_settings_apply_to_an_unreachable_datacenter(cluster):
    s1, t1 = cluster.start("s1 t1", discovery_max_stale="60s", dns_config={"max_stale": "60s"})
    t1.register("web", 80)

    def look_up():
        return s1.dns("web.service.dc2"), s1.http("GET", "health/service/web?dc=dc2").status

    found = look_up()
    assert found == (("NOERROR", [80]), 200)
    cluster.isolate(t1)
    assert look_up() == found
    cluster.advance(90)
    assert look_up() == (SERVFAIL, 500)

    cluster.heal()
    reload(cluster, s1, discovery_max_stale="0s", dns_config={"allow_stale": False})
    cluster.wait_until(lambda: look_up() == found, within_s=120)
    cluster.isolate(t1)
    cluster.advance(40)
    assert look_up() == (SERVFAIL, 500)


def test_query_times_apply_to_each_kind_of_blocking_query(cluster):
    _, c1 = cluster.start("s1 c1")
    c1.put("kv/a", "x")
    reload(cluster, c1, default_query_time="2s", max_query_time="4s")
    for path in "kv/a", "health/service/web", "session/list", "query":
        index = c1.http("GET", path).index
        for wait, expected_s in ("", 2), ("&wait=1h", 4):
            started_at = cluster.now
            assert c1.http("GET", f"{path}?index={index}{wait}").status == 200
            assert cluster.now - started_at == pytest.approx(expected_s, abs=0.3), path


def test_connection_limits_and_handshake_timeout_apply_after_a_reload(cluster):
    [s1] = cluster.start("s1", client_addr="0.0.0.0")
    client = Host("client", "dc1", "10.1.9.1")
    limits = {"http_max_conns_per_client": 2, "rpc_max_conns_per_client": 3}
    reload(cluster, s1, limits=limits | {"rpc_handshake_timeout": "2s"})
    http, rpc = ([connect(client, s1, port) for _ in range(5)] for port in (8500, RPC))
    cluster.advance(1)
    assert [sum(not one.is_at_end for one in group) for group in (http, rpc)] == [2, 3]
    cluster.advance(1.5)
    assert all(one.is_at_end for one in rpc)


def test_rpc_rate_limits_a_client_and_a_burst_of_zero_selects_the_default(cluster):
    _, c1 = cluster.start("s1 c1")
    for burst, expected in (0, [200, 200, 200]), (2, [200, 200, 429]):
        reload(cluster, c1, limits={"rpc_rate": 1, "rpc_max_burst": burst})
        assert [c1.http("PUT", "kv/a", "x").status for _ in range(3)] == expected


def test_size_limits_are_those_of_the_agent_that_receives_the_request(cluster):
    _, c1 = cluster.start("s1 c1")
    value = bytes(600_000)
    key = {"KV": {"Verb": "set", "Key": "a", "Value": b64encode(bytes(300_000)).decode()}}
    node = {"Node": "external", "Address": "10.9.0.1"}
    requests = [
        ("kv/a", value),
        ("txn", [key, key]),
        ("txn", [key, key, {"Node": {"Verb": "set", "Node": node}}]),
        ("catalog/register", json.dumps(node).encode() + b" " * len(value)),
    ]

    def statuses():
        return [c1.http("PUT", path, body).status for path, body in requests]

    assert statuses() == [413, 413, 413, 413]
    reload(cluster, c1, limits={"txn_max_req_len": 2**20})
    assert statuses() == [413, 200, 200, 413]
    reload(cluster, c1, limits={"kv_max_value_size": 2**20, "http_max_request_body_size": 2**20})
    assert statuses() == [200, 200, 200, 200]


def test_wan_addresses_are_returned_only_for_other_datacenters(cluster):
    s1, t1 = cluster.start("s1 t1", translate_wan_addrs=True)
    dual_stack = {"advertise_addr_ipv6": "fd00::1", "advertise_addr_wan_ipv6": "2001:db8::1"}
    [d1] = cluster.start("d1", advertise_addr_wan="192.0.2.1", **dual_stack)
    d1.register("web", 80)
    t1.post("query", {"Name": "q", "Service": {"Service": "web"}})
    s1.post("query", {"Name": "q", "Service": {"Service": "web", "Failover": {"NearestN": 1}}})
    paths = "catalog/nodes", "catalog/node/d1", "catalog/node-services/d1", "catalog/service/web"
    for node, address in (s1, "192.0.2.1"), (t1, d1.ip):
        for path in *paths, "health/service/web", "query/q/execute":
            assert f'"Address":"{address}"' in node.http("GET", f"{path}?dc=dc2").text, path
        assert node.get("query/q/execute")["Nodes"][0]["Node"]["Address"] == address
        for name in "web.service.dc2", "d1.node.dc2", "q.query.dc2", "q.query":
            assert node.dns(name, "A").values == [address], name
    assert t1.dns("d1.node", "AAAA").values == ["fd00::1"]
    assert s1.dns("d1.node.dc2", "AAAA").values == ["2001:db8::1"]


def test_listeners_use_the_configured_addresses_and_ports(cluster):
    [s1] = cluster.add("s1", serf_lan="127.0.0.2", serf_wan="127.0.0.3", client_addr="127.0.0.4")
    s1.settings |= {
        "bind_addr": s1.ip,
        "addresses": {"http": "127.0.0.1 127.0.0.5", "grpc": "127.0.0.6"},
        "ports": {"serf_lan": 1, "serf_wan": 2, "server": 3, "grpc": 4, "eureka": 5},
    }
    s1.start()
    cluster.advance(1)
    assert {(ip, port) for _, ip, port in s1.bound if port < 10_000} == {
        *(("127.0.0.2", 1), ("127.0.0.3", 2), (s1.ip, 3), ("127.0.0.6", 4), ("127.0.0.4", 8600)),
        *((ip, port) for ip in ("127.0.0.1", "127.0.0.5") for port in (8500, 5)),
    }


def test_unreachable_wan_addresses_stop_the_agent_as_configured(cluster):
    s1, s2 = cluster.add("s1 s2")
    s1.settings |= {"start_join_wan": ["127.0.0.9:1"]}
    s1.start()
    assert s1.wait_for_exit() == 1
    s2.settings |= {"retry_join_wan": ["127.0.0.9:1"], "retry_max_wan": 3}
    s2.settings["retry_interval_wan"] = "4s"
    s2.start()
    started_at = cluster.now
    assert s2.wait_for_exit() == 1
    assert cluster.now - started_at == pytest.approx(8, abs=2)


@pytest.mark.parametrize(("is_skipped", "status"), [(False, LEFT), (True, FAILED)])
def test_skip_leave_on_interrupt_decides_whether_sigint_leaves(cluster, is_skipped, status):
    s1, c1 = cluster.start("s1 c1")
    reload(cluster, c1, skip_leave_on_interrupt=is_skipped, restart_wait="0s")
    c1.send_signal(signal.SIGINT)
    cluster.wait_until(lambda: s1.members(status) == ["c1"], within_s=9)


@pytest.mark.parametrize("is_disabled", [False, True])
def test_installed_key_survives_a_restart_unless_the_keyring_file_is_disabled(cluster, is_disabled):
    first, second = (b64encode(bytes([number]) * 32).decode() for number in (1, 2))
    [s1] = cluster.start("s1", encrypt=first, disable_keyring_file=is_disabled)
    s1.post("operator/keyring", {"Key": second})
    s1.restart()
    cluster.wait_until(cluster.leader)
    assert [second in pool["Keys"] for pool in s1.get("operator/keyring")] == [not is_disabled] * 2


def test_autopilot_settings_are_stored_by_the_first_leader(cluster):
    autopilot = {"cleanup_dead_servers": False, "max_trailing_logs": 7, "min_quorum": 3}
    autopilot |= {"last_contact_threshold": "1s", "server_stabilization_time": "2s"}
    [s1] = cluster.start("s1", autopilot=autopilot)
    cluster.advance(2)
    stored = s1.get("operator/autopilot/configuration")
    assert {name: stored[name.title().replace("_", "")] for name in autopilot} == autopilot


def test_check_output_is_truncated_and_published_at_the_configured_interval(cluster):
    [s1] = cluster.start("s1", check_output_max_size=5000, check_update_interval="20s")
    s1.register("web", 80)

    def published():
        return s1.get("health/checks/web")[0]["Output"]

    for status in "warning", "passing":
        s1.put("agent/check/update/service:web", {"Status": status, "Output": "a" * 6000})
    expected = "a" * 5000 + " ... (captured 5000 of 6000 bytes)"
    assert published() == expected
    s1.put("agent/check/update/service:web", {"Status": "passing", "Output": "new"})
    cluster.advance(5)
    assert published() == expected
    cluster.wait_until(lambda: published() == "new", within_s=30)


def test_response_header_may_span_several_lines(cluster):
    headers = {"Content-Security-Policy": "default-src 'self';\n  img-src *\n"}
    [s1] = cluster.add("s1", http_config={"response_headers": headers})
    s1.start()
    for path, status in ("agent/self", 200), ("none", 404):
        response = s1.http("GET", path)
        assert response.status == status
        assert response.headers["content-security-policy"] == "default-src 'self'; img-src *"


def test_agent_reports_the_settings_that_are_in_effect(cluster):
    [s1] = cluster.start("s1", secure=True)
    s1.settings |= {"ports": {"dns": -1}, "enable_script_checks": True, "verify_outgoing": False}
    s1.stop()
    s1.start(wait=False)
    shown = cluster.wait_until(lambda: s1.http("GET", "agent/self").json)["DebugConfig"]
    assert shown["DNSAddrs"] == []
    implied = "ConnectEnabled", "EnableLocalScriptChecks", "VerifyOutgoing", "VerifyIncomingRPC"
    assert [name for name in implied if not shown[name]] == []


def test_agent_tokens_have_separate_effects_after_a_reload(cluster):
    s1, c1 = cluster.start("s1 c1", secure=True)
    s1.register("web", 80)
    s1.put("kv/a", "x")

    def new_token(name, rules):
        s1.put("acl/policy", {"Name": name, "Rules": rules})
        return s1.put("acl/token", {"Policies": [{"Name": name}]})["SecretID"]

    def effects():
        requests = ("kv/a", ""), ("agent/self", "recovery"), ("kv/a", "recovery")
        statuses = [c1.http("GET", path, token=token).status for path, token in requests]
        return c1.dns("web.service"), statuses

    default = new_token("keys", 'key_prefix "" { policy = "read" }')
    dns = new_token("web", 'service "web" { policy = "read" } node "s1" { policy = "read" }')
    tokens = c1.settings["acl"]["tokens"]
    tokens |= {"default": default, "dns": ""}
    reload(cluster, c1)
    assert effects() == (NXDOMAIN, [200, 403, 403])
    tokens |= {"default": "", "dns": dns, "agent_recovery": "recovery"}
    reload(cluster, c1)
    assert effects() == (("NOERROR", [80]), [403, 200, 403])
