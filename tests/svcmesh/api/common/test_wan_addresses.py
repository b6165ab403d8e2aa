import gzip
import json

from svcmesh.api.common.forwarded_messages import PackedResponse
from svcmesh.api.common.wan_addresses import prefer_wan, translated_answer

NODE_ADDRESSES = {"lan": "10.0.0.1", "wan": "198.51.100.1"}
SERVICE_ADDRESSES = {"wan": {"Address": "198.51.100.7", "Port": 8080}}


def test_nodes_and_services_get_their_wan_tagged_address() -> None:
    row = {
        "Address": "10.0.0.1", "TaggedAddresses": NODE_ADDRESSES, "ServiceAddress": "10.0.0.2",
        "ServicePort": 80, "ServiceTaggedAddresses": SERVICE_ADDRESSES,
    }  # fmt: skip
    assert prefer_wan([row]) == [
        row | {"Address": "198.51.100.1", "ServiceAddress": "198.51.100.7", "ServicePort": 8080}
    ]
    entry = {
        "Node": {"Address": "10.0.0.1", "TaggedAddresses": NODE_ADDRESSES},
        "Service": {"Address": "", "Port": 80, "TaggedAddresses": SERVICE_ADDRESSES},
    }
    found = prefer_wan(entry)
    assert found["Node"]["Address"] == "198.51.100.1"
    assert (found["Service"]["Address"], found["Service"]["Port"]) == ("198.51.100.7", 8080)


def test_values_without_a_wan_address_are_unchanged() -> None:
    for value in ({"Address": "10.0.0.1", "TaggedAddresses": None}, {"web": ["v1"]}, None, "x"):
        assert prefer_wan(value) == value


def test_gzipped_response_is_decompressed_for_translation() -> None:
    body = json.dumps({"Address": "a", "TaggedAddresses": {"wan": "b"}}).encode()
    headers = {"Content-Encoding": "gzip", "X-Consul-Index": "7"}
    answer = translated_answer(PackedResponse(200, headers, gzip.compress(body), "run"))
    assert json.loads(answer.content)["Address"] == "b"
    assert answer.headers == {"X-Consul-Index": "7"}
    failure = PackedResponse(500, {}, b"No path to datacenter", "")
    assert translated_answer(failure) == failure


def test_user_data_named_like_tagged_addresses_is_unchanged() -> None:
    for value in (["tag"], "text", {"wan": 1}, {"wan": ""}, {"wan": {"Address": "", "Port": 0}}):
        body = {"Address": "10.0.0.1", "TaggedAddresses": value}
        assert prefer_wan(body) == body


def test_address_of_one_family_is_used_without_a_wan_address() -> None:
    tagged = {"wan_ipv4": {"Address": "198.51.100.4", "Port": 80}}
    service = {"Address": "10.0.0.2", "Port": 80, "TaggedAddresses": tagged}
    assert prefer_wan(service) == service | {"Address": "198.51.100.4"}
    node = {"Address": "10.0.0.1", "TaggedAddresses": {"wan_ipv6": "2001:db8::1"}}
    assert prefer_wan(node) == node | {"Address": "2001:db8::1"}
    both = service | {"TaggedAddresses": tagged | SERVICE_ADDRESSES}
    assert prefer_wan(both) == both | {"Address": "198.51.100.7", "Port": 8080}
