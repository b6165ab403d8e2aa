"""The writes that sync local state to the Consul catalog."""

from collections.abc import Mapping
from typing import Any

import pytest

from svcmesh.migration.coexistence.registrations import (
    DEREGISTER,
    Entry,
    LocalState,
    Registrations,
    Write,
)

Json = dict[str, Any]

NODE: Json = {"ID": "n", "Address": "10.0.0.1", "TaggedAddresses": {"lan": "10.0.0.1"}, "Meta": {}}


def service(name: str, **more: object) -> Json:
    return {"ID": name, "Service": name, "Tags": (), "Port": 80, "EnableTagOverride": False, **more}


def check(name: str, of: str = "", status: str = "passing", output: str = "") -> Json:
    return {
        "CheckID": name, "Name": name, "Status": status, "Output": output, "ServiceID": of,
        "Type": "ttl",
    }  # fmt: skip


def own(
    services: Mapping[str, Entry] | None = None,
    checks: Mapping[str, Entry] | None = None,
    **node: object,
) -> LocalState:
    return LocalState({**NODE, **node}, services or {}, checks or {})


class Catalog:
    """A minimal Consul catalog with one node."""

    def __init__(self) -> None:
        self.node: Json | None = None
        self.checks: dict[str, Json] = {"serfHealth": check("serfHealth")}

    def do(self, write: Write) -> None:
        """Apply a write as Consul does."""
        body = write.body
        if write.path == DEREGISTER:
            assert self.node is not None
            self.node["Services"].pop(body.get("ServiceID"), None)
            self.checks.pop(body.get("CheckID", ""), None)
            for name, one in [*self.checks.items()]:
                if body.get("ServiceID") and one["ServiceID"] == body["ServiceID"]:
                    del self.checks[name]
            return
        if not body.get("SkipNodeUpdate"):
            there = {} if self.node is None else self.node["Services"]
            about = {"ID": body["ID"], "Address": body["Address"], "Meta": body["NodeMeta"]}
            about["TaggedAddresses"] = body["TaggedAddresses"]
            self.node = {"Node": about, "Services": there}
        assert self.node is not None, "the node has to be there first"
        if "Service" in body:
            self.node["Services"][body["Service"]["ID"]] = {**body["Service"], "CreateIndex": 1}
        for one in body.get("Checks", ()):
            assert not one["ServiceID"] or one["ServiceID"] in self.node["Services"]
            self.checks[one["CheckID"]] = one


def synchronize(
    catalog: Catalog, wanted: LocalState, known: Registrations | None = None
) -> list[Write]:
    """Apply all pending writes, assert that none remain, and return them."""
    if known is None:
        known = Registrations("web-1", "dc1")
        known.load(catalog.node, [*catalog.checks.values()])
    writes = [*known.writes(wanted)]
    for write in writes:
        catalog.do(write)
        known.record(write)
    assert [*known.writes(wanted)] == []
    again = Registrations("web-1", "dc1")
    again.load(catalog.node, [*catalog.checks.values()])
    assert [*again.writes(wanted)] == []
    return writes


def test_service_is_registered_with_its_checks_and_token() -> None:
    catalog = Catalog()
    wanted = own(
        {"web": Entry(service("web"), "t1"), "db": Entry(service("db"), "t2")},
        {"c": Entry(check("c", "web"), "t1"), "d": Entry(check("d"), "t3")},
    )
    node, web, db, of_node = synchronize(catalog, wanted)
    assert "Service" not in node.body
    assert (web.token, db.token, of_node.token) == ("t1", "t2", "t3")
    assert [one["CheckID"] for one in web.body["Checks"]] == ["c"]


def test_only_changed_entries_are_written() -> None:
    catalog = Catalog()
    services = {"web": Entry(service("web"), "t"), "db": Entry(service("db"), "t")}
    checks = {"c": Entry(check("c", "web"), "t")}
    synchronize(catalog, own(services, checks))
    [changed] = synchronize(
        catalog, own(services, {"c": Entry(check("c", "web", "critical"), "t")})
    )
    assert "Service" not in changed.body
    [changed] = synchronize(catalog, own(services | {"db": Entry(service("db", Port=81), "t")}))[:1]
    assert changed.body["Service"]["Port"] == 81
    [changed] = synchronize(catalog, own(services, Meta={"rack": "a"}))[:1]
    assert changed.body["NodeMeta"] == {"rack": "a"}


def test_unknown_entries_are_deregistered_except_serf_health() -> None:
    catalog = Catalog()
    services = {"web": Entry(service("web"), "t")}
    synchronize(
        catalog, own(services, {"c": Entry(check("c", "web"), "t"), "d": Entry(check("d"), "t")})
    )
    gone = synchronize(catalog, own())
    assert [write.body for write in gone] == [
        {"Node": "web-1", "ServiceID": "web"},
        {"Node": "web-1", "CheckID": "d"},
    ]
    assert [*catalog.checks] == ["serfHealth"]


def test_everything_is_registered_again_if_the_catalog_loses_the_node() -> None:
    catalog, wanted = Catalog(), own({"web": Entry(service("web"), "t")})
    synchronize(catalog, wanted)
    catalog.node = None
    assert len(synchronize(catalog, wanted)) == 2


def test_check_that_has_not_run_keeps_its_catalog_status() -> None:
    catalog, services = Catalog(), {"web": Entry(service("web"), "t")}
    synchronize(catalog, own(services, {"c": Entry(check("c", "web"), "t")}))
    fresh = Entry(check("c", "web", "critical"), "t", is_known=False)
    assert synchronize(catalog, own(services, {"c": fresh})) == []
    # A check that is missing from the catalog is written anyway.
    catalog.checks.clear()
    assert len(synchronize(catalog, own(services, {"c": fresh}))) == 1


def test_catalog_tags_are_kept_with_enable_tag_override() -> None:
    catalog = Catalog()
    free = service("web", Tags=("a",), EnableTagOverride=True)
    synchronize(catalog, own({"web": Entry(free, "t")}))
    assert catalog.node is not None
    catalog.node["Services"]["web"]["Tags"] = ["theirs"]
    assert synchronize(catalog, own({"web": Entry(free, "t")})) == []
    synchronize(catalog, own({"web": Entry({**free, "Port": 81}, "t")}))
    assert catalog.node["Services"]["web"]["Tags"] == ["theirs"]


def test_empty_proxy_fields_are_ignored_in_the_comparison() -> None:
    upstream = {"DestinationName": "db", "LocalBindPort": 9191}
    proxy = {"DestinationServiceName": "web", "Upstreams": [upstream], "Config": {"x": False}}
    wanted = own({"web-proxy": Entry(service("web-proxy", Kind="connect-proxy", Proxy=proxy), "t")})
    catalog = Catalog()
    synchronize(catalog, wanted)
    assert catalog.node is not None
    there = catalog.node["Services"]["web-proxy"]
    assert there["Proxy"] == proxy
    # Consul adds empty fields in its responses.
    shown = {**upstream, "Datacenter": "", "Config": None, "MeshGateway": {}}
    there["Proxy"] = {**proxy, "Upstreams": [shown], "MeshGateway": {}, "Expose": {}}
    assert synchronize(catalog, wanted) == []


def test_check_with_non_string_service_id_is_rejected() -> None:
    with pytest.raises(TypeError):
        Registrations("n1", "dc1").load(
            {"Node": NODE, "Services": {}}, [check("c") | {"ServiceID": ["web"]}]
        )


def test_fields_of_later_consul_versions_are_sent_only_if_set() -> None:
    ports, locality = [{"Name": "http", "Port": 80, "Default": True}], {"Region": "eu"}
    named = service("named", Ports=ports, Locality=locality)
    local = own({"named": Entry(named, ""), "plain": Entry(service("plain"), "")}, Locality=None)
    registrations = Registrations("n1", "dc1")
    of_node, of_named, of_plain = (write.body for write in registrations.writes(local))
    sent = of_named["Service"]
    assert (sent["Port"], sent["Ports"], sent["Locality"]) == (0, ports, locality)
    assert not {"Ports", "SocketPath", "Locality"} & {*of_node, *of_plain["Service"]}
    # Consul's responses have the default port, which is not a difference.
    registrations.load({"Node": NODE, "Services": {"named": named, "plain": service("plain")}}, [])
    assert [*registrations.writes(local)] == []


@pytest.mark.parametrize(("name", "count"), [("consul-virtual", 0), ("wan", 2)])
def test_only_what_consul_servers_add_is_no_difference(name: str, count: int) -> None:
    registrations = Registrations("n1", "dc1")
    stored = service("web", TaggedAddresses={name: {"Address": "240.0.0.1", "Port": 80}})
    node = {**NODE, "Meta": {name: "1.22.0"}}
    registrations.load({"Node": node, "Services": {"web": stored}}, [])
    assert len([*registrations.writes(own({"web": Entry(service("web"), "")}))]) == count
