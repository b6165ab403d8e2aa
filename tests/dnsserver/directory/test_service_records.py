"""The records for each combination of addresses, tagged addresses and host names."""

import pytest
from dnslib import QTYPE, DNSRecord

from dnsserver import DnsConfig, ServerAnswer
from dnsserver.directory.node_records import meta_text
from dnsserver.wire.addresses import preferred_address
from dnsserver.wire.records import ANY, txt_record
from tests.dnsserver import matrix
from tests.dnsserver.directory.helpers import WEB, data
from tests.dnsserver.fakes import Client, FakeDirectory, query

V4, OTHER_V4, V6, HOST = "10.0.0.1", "10.0.0.2", "fd00::9", "db.example"
HEX_V4, HEX_OTHER, HEX_V6 = (
    f"{one}.addr.dc1.consul" for one in ("0a000001", "0a000002", matrix.HEX6)
)
HEX_BOTH = f"0a000001.addr.{matrix.HEX6}.dc1.consul"


@pytest.mark.parametrize(
    ("node", "instance", "target", "addresses"),
    [
        ({"address": V4}, {"lan_ipv4": OTHER_V4}, HEX_OTHER, [OTHER_V4]),
        ({"address": V4}, {"lan_ipv6": V6}, HEX_BOTH, [V4, V6]),
        ({"address": V6}, {"lan_ipv4": V4}, HEX_BOTH, [V4, V6]),
        ({"address": V6, "lan_ipv4": V4}, {}, "n.node.dc1.consul", [V4, V6]),
        ({"address": HOST, "lan_ipv4": V4}, {}, HEX_V4, [V4]),
        ({"address": HOST, "lan_ipv6": V6}, {}, HEX_V6, [V6]),
        ({"address": V4, "lan_ipv6": V6}, {"address": HOST}, HOST, []),
        ({"address": HOST, "lan_ipv6": "not..valid"}, {}, HOST, []),
        ({"address": "", "lan_ipv6": HOST}, {}, HOST, []),
        ({"address": ""}, {}, None, []),
        ({"address": V4}, {"address": WEB.upper()}, "n.node.dc1.consul", [V4]),
        ({"address": WEB.upper()}, {}, None, []),
    ],
)
def test_srv_target_has_the_instances_address_of_each_family(node, instance, target, addresses):
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("n", **node), "web", 80, **instance)
    seen = Client(directory).ask(WEB, "SRV")
    assert (data(seen.answer), data(seen.additional)) == ([target] if target else [], addresses)


def test_query_for_no_particular_family_prefers_ipv6_and_then_ipv4():
    tagged = (V4, V6), (V4, ""), (V4, V4), ("", "")
    assert [preferred_address(HOST, *each, ANY) for each in tagged] == [V6, V4, V4, HOST]


@pytest.mark.parametrize("owner", ["node", "instance"])
@pytest.mark.parametrize(
    ("type_", "address", "tagged"),
    [
        ("A", V4, {"lan_ipv4": "10.1.0.9:80"}),
        ("A", V4, {"lan_ipv4": "${HOST_IP}"}),
        ("A", V4, {"lan_ipv4": V6}),
        ("AAAA", V6, {"lan_ipv6": f"[{V6}]"}),
        ("AAAA", V6, {"lan_ipv6": V4}),
    ],
)
def test_invalid_tagged_address_is_ignored(owner, type_, address, tagged):
    directory = FakeDirectory()
    node = directory.add_node("n", address, **(tagged if owner == "node" else {}))
    directory.add_instance(node, "web", 80, **(tagged if owner == "instance" else {}))
    client = Client(directory)
    assert data(client.ask(WEB, type_).answer) == [address]
    assert data(client.ask("n.node.consul", type_).answer) == [address]
    assert data(client.ask(WEB, "SRV").additional) == [address]


def test_self_referencing_instance_does_not_change_the_others():
    directory = FakeDirectory()
    node = directory.add_node("n", V4)
    for address in (WEB, OTHER_V4):
        directory.add_instance(node, "web", 80, address=address)
    assert data(Client(directory).ask(WEB, "SRV").additional) == [OTHER_V4, V4]


@pytest.mark.parametrize(("name", "texts"), [("n", ['"k=v"']), ("n" * 64, [])])
def test_instance_with_its_own_address_has_the_metadata_of_a_node_with_a_valid_name(name, texts):
    directory = FakeDirectory()
    directory.add_instance(directory.add_node(name, V4, {"k": "v"}), "web", 80, address=OTHER_V4)
    seen = Client(directory).ask(WEB, "SRV")
    assert (data(seen.answer), data(seen.additional)) == ([HEX_OTHER], [OTHER_V4, *texts])


def test_srv_response_with_host_names_lists_each_address_once_and_ipv4_first():
    directory = matrix.directory()
    directory.add_instance(directory.node("dual"), "both", 80, address="dual.node.consul")
    response = DNSRecord.parse(Client(directory).raw(query("both.service.consul", "SRV")))
    assert [QTYPE[one.rtype] for one in response.ar] == ["A", "A", "AAAA", "AAAA"]


@pytest.mark.parametrize(("limit", "types"), [(0, ["A", "A", "AAAA"]), (2, ["A", "AAAA"])])
def test_any_returns_both_families_within_the_record_limit(limit, types):
    directory = FakeDirectory()
    for address in (V4, OTHER_V4, V6):
        directory.add_instance(directory.add_node("n", address), "web", 80)
    seen = Client(directory, DnsConfig(a_record_limit=limit)).ask(WEB, "ANY")
    assert [line.split()[3] for line in seen.answer] == types


def test_cname_of_a_node_to_a_service_has_the_answer_limit_of_the_service():
    directory = FakeDirectory()
    directory.add_many("web", 5)
    directory.add_node("alias", WEB)
    assert len(Client(directory).ask("alias.node.consul").answer) == 1 + 3


@pytest.mark.parametrize(
    ("address", "lan_ipv4", "expected"),
    [(V4, OTHER_V4, [OTHER_V4]), (V4, HOST, []), ("", "", []), ("not..valid", "", [])],
)
def test_node_without_a_valid_host_name_gets_no_cname(address, lan_ipv4, expected):
    directory = FakeDirectory()
    directory.add_node("n", address, lan_ipv4=lan_ipv4)
    seen = Client(directory).ask("n.node.consul")
    assert (seen.rcode, data(seen.answer)) == ("NOERROR", expected)


def test_name_server_is_listed_with_both_addresses_or_skipped_without_any():
    servers = [ServerAnswer("a_b", V4, lan_ipv6=V6), ServerAnswer("c", "")]
    assert data(Client(FakeDirectory(server_list=servers)).ask("consul", "NS").answer) == [HEX_BOTH]


def test_reverse_name_has_the_ttl_of_its_service_in_any_case():
    directory = FakeDirectory()
    directory.add_instance(directory.add_node("n", V4), "Web", 80, address=OTHER_V4)
    client = Client(directory, DnsConfig(service_ttl_s={"web": 7}))
    assert client.ask("2.0.0.10.in-addr.arpa", "PTR").answer[0].split()[1] == "7"


def test_empty_metadata_value_is_a_txt_record_with_one_empty_string():
    assert txt_record(b"", 0, meta_text("RFC1035-note", "")).data.endswith(b"\0\1\0")
