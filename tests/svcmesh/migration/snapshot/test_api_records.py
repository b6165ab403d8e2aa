"""Recorded Consul 1.8.7 API responses convert to the same state as its snapshots."""

import json
from io import BytesIO
from pathlib import Path

import pytest

from svcmesh.catalog.records import Locality, NamedPort
from svcmesh.migration.snapshot.api_records import record_of, records_of_node
from svcmesh.migration.snapshot.builder import StateBuilder
from svcmesh.migration.snapshot.conversion import collect_untrusted
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.migration.snapshot.stream import RawRecord, read_untrusted
from svcmesh.store.forwarding.archive import ArchiveError, read_archive_untrusted

SAMPLES = Path(__file__).parent / "samples"


def collected(records: list[RawRecord], agents: set[str] | None = None) -> StateBuilder:
    into = StateBuilder(BytesIO(), (), agents)
    collect_untrusted(records, into)
    return into


@pytest.mark.parametrize(("name", "missing"), [("access", 2), ("catalog", 0)])
def test_api_responses_convert_like_snapshot_records(name: str, missing: int) -> None:
    answers = json.loads((SAMPLES / "answers.json").read_text())[name]
    from_api = [record_of(int(kind), one) for kind, listed in answers.items() for one in listed]
    with (SAMPLES / f"{name}.snap").open("rb") as file, read_archive_untrusted(file) as archive:
        kinds = {int(kind) for kind in answers}
        saved = [one for one in read_untrusted(archive.file()) if one.type in kinds]
    found, expected = collected(from_api), collected(saved)
    assert all(one in expected.access for one in found.access)
    # One legacy token has a generated policy and no accessor ID, so the API cannot return it.
    assert len(expected.access) - len(found.access) == missing
    assert found.external == expected.external
    assert found.sessions == expected.sessions


NODE = {
    "Node": "S1",
    "ID": "10000000-0000-4000-8000-00000000000a",
    "Address": "127.0.0.1",
    "TaggedAddresses": None,
    "Meta": {"rack": "a"},
    "Services": [
        {"ID": "consul", "Service": "consul", "Port": 8300},
        {"ID": "pg", "Service": "pg", "Port": 5432, "Tags": ["main"]},
    ],
    "Checks": [
        {"Node": "S1", "CheckID": "serfHealth", "Name": "Serf", "Status": "passing"},
        {"Node": "S1", "CheckID": "pg", "Name": "pg", "Status": "passing", "ServiceID": "pg"},
    ],
}


@pytest.mark.parametrize(("agents", "ids"), [({"s1"}, []), ({"s2"}, ["", "pg", "pg"]), (None, [])])
def test_nodes_with_a_consul_agent_are_converted_only_in_a_cutover(
    agents: set[str] | None, ids: list[str]
) -> None:
    found = collected(list(records_of_node(NODE, "dc1")), agents)
    assert sorted(key.id for key in found.external) == ids


def test_session_fields_that_the_api_omits_get_defaults() -> None:
    plain = {"ID": "s", "Node": "n", "CreateIndex": 1, "ModifyIndex": 1}
    assert collected([record_of(RecordType.SESSION, plain)]).sessions[0][5:8] == [0, "release", ""]


def test_fields_of_later_consul_versions_are_restored() -> None:
    locality = {"Region": "eu", "Zone": "a"}
    ports = [{"Name": "http", "Port": 80, "Default": True}]
    proxy = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "web"}}
    node = NODE | {
        "Locality": locality,
        "Services": [
            {"ID": "web", "Service": "web", "Port": 0, "Ports": ports, "Later": None},
            {"ID": "db", "Service": "db", "SocketPath": "/run/db", "Locality": locality},
            {"ID": "proxy", "Service": "proxy", **proxy},
        ],
        "Checks": [{"CheckID": "c", "Interval": "5s", "Definition": {"H2PING": "a:1"}}],
    }
    builder = collected([*records_of_node(node, "dc1")])
    found = {key.id: record for key, record in builder.external.items()}
    assert found[""].locality == found["db"].locality == Locality("eu", "a")
    assert (found["web"].port, found["web"].ports) == (80, (NamedPort("http", 80, True),))
    assert (found["db"].socket_path, found["proxy"].stands_for) == ("/run/db", "web")
    assert (found["c"].interval, found["c"].definition) == ("5s", '{"H2PING":"a:1"}')


def test_unknown_catalog_values_are_reported() -> None:
    node = NODE | {
        "Services": [{"ID": "web", "Service": "web", "Later": 1}],
        "Checks": [{"CheckID": "c", "Definition": {"Later": "x"}}],
    }
    with pytest.raises(ArchiveError) as caught:
        collected([*records_of_node(node, "dc1")])
    problem = str(caught.value)
    assert "service 'web': Later: this field is not supported" in problem
    assert "check 'c': Definition.Later: this field is not supported" in problem
