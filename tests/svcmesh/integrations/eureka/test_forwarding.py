"""When an agent offers its Eureka port. `test_eureka_forwarding.py` simulates the writes."""

from dataclasses import replace
from ipaddress import ip_address, ip_network
from types import SimpleNamespace

import pytest

from gossip.types import Address
from svcmesh.integrations.eureka import forwarding
from tests.svcmesh.cluster.scripted_gossip import config_with

OWN, OWN_V6, BEYOND_NAT = "10.0.0.1", "2001:db8::1", "192.0.2.1"
ANY, ANY_V6 = "0.0.0.0", "::"


def offered_port(advertised, listeners, *, writers=()):
    base, tags = config_with(), {}
    config = replace(
        base,
        http_addrs=listeners,
        ports=replace(base.ports, eureka=8761),
        http_config=replace(base.http_config, allow_write_http_from=writers),
    )
    gossip = SimpleNamespace(local=SimpleNamespace(address=Address(advertised, 8301)))
    pool = SimpleNamespace(gossip=gossip, set_tag=tags.__setitem__)
    forwarding.WriteForwarder(config, None, pool).start()
    return tags.get("eureka")


@pytest.fixture(autouse=True)
def _interfaces(monkeypatch):
    addresses = [SimpleNamespace(ip=ip_address(one)) for one in (OWN, OWN_V6)]
    monkeypatch.setattr(forwarding, "host_addresses", lambda: addresses)


@pytest.mark.parametrize(
    ("advertised", "listeners", "port"),
    [
        (OWN, ("127.0.0.1", OWN), "8761"),
        (OWN, (ANY,), "8761"),
        (OWN, (ANY_V6,), "8761"),
        (OWN_V6, (ANY_V6,), "8761"),
        ("127.0.0.2", (ANY,), "8761"),
        (OWN, ("127.0.0.1",), None),
        (OWN, ("::1",), None),
        (OWN, ("127.0.0.1", ANY_V6), None),
        (OWN_V6, (ANY,), None),
        (BEYOND_NAT, (ANY,), None),
    ],
)
def test_port_is_offered_only_if_the_agent_listens_on_its_advertised_address(
    advertised, listeners, port
):
    assert offered_port(advertised, listeners) == port


def test_agent_that_restricts_writers_offers_no_port():
    assert offered_port(OWN, (OWN,), writers=(ip_network("10.0.0.0/8"),)) is None
