"""Parsing and validation of scenario files."""

from math import inf, nan
from pathlib import Path

import pytest

from svcmesh.errors import ConfigError
from svcmesh.simulate.network import Link
from svcmesh.simulate.scenario import Action, Fault
from svcmesh.simulate.scenario_files import builtin_names, load, parse


def test_every_builtin_scenario_loads_and_has_a_description() -> None:
    assert len(builtin_names()) >= 5
    for name in builtin_names():
        scenario = load(name)
        assert scenario.name == name
        assert scenario.description


def test_every_key_ends_up_in_the_scenario() -> None:
    scenario = parse(
        {
            "name": "all",
            "members": 7,
            "duration_s": 30,
            "seeds": [4, 5],
            "start": "joining",
            "network": {"latency_ms": 3, "latency_tail_ms": 1, "loss": 0.25, "service_ms": 2},
            "gossip": {"profile": "wan", "suspicion_mult": 9, "reap_interval_s": 4},
            "fault": [
                {
                    "do": "pause",
                    "at_s": 1,
                    "for_s": 2,
                    "every_s": 3,
                    "until_s": 9,
                    "members": "50%",
                },
                {"do": "link", "members": ["n1", "n2"], "loss": 1},
                {"do": "slow", "service_ms": 5},
            ],
            "expect": {"converged_within_s": 5, "no_resurrection": True},
        },
        name="file",
    )
    assert (scenario.name, scenario.members, scenario.seeds) == ("all", 7, (4, 5))
    assert scenario.link == Link(0.003, 0.003, 0.001, 0.25, 0.0)
    assert scenario.service_s == 0.002
    assert scenario.gossip.swim.probe_interval_s == 5.0
    assert scenario.gossip.swim.suspicion_mult == 9
    assert scenario.gossip.serf.reap_interval_s == 4.0
    pause, link, slow = scenario.faults
    assert pause == Fault(
        do=Action.PAUSE, at_s=1.0, for_s=2.0, every_s=3.0, until_s=9.0, members=0.5
    )
    assert link.members == ("n1", "n2")
    assert link.link is not None
    assert link.link.loss == 1.0
    assert slow.service_s == 0.005
    assert scenario.expect.converged_within_s == 5.0
    assert scenario.expect.no_resurrection


@pytest.mark.parametrize(
    ("table", "complaint"),
    [
        ([], "not a table"),
        ({"membres": 3}, "unknown key 'membres'"),
        ({"members": "many"}, "members: expected an integer"),
        ({"members": 0}, "members: must be 1 to"),
        ({"members": True}, "members: expected an integer"),
        ({"duration_s": 0}, "duration_s"),
        ({"start": "later"}, "start: expected one of joined, joining"),
        ({"seeds": []}, None),
        ({"seeds": ["x"]}, "seeds: expected a list of integers"),
        ({"seed": 1, "seeds": [2]}, "one of them"),
        ({"sample_s": 1e-9}, "sample_s: must be at least"),
        ({"joining_s": -1}, "joining_s"),
        ({"duration_s": nan}, "duration_s: expected a number, got nan"),
        ({"network": {"latency_ms": [1, inf]}}, "latency_ms: expected a number"),
        ({"network": {"service_ms": -1}}, "service_ms"),
        ({"gossip": {"profile": ["lan"]}}, "one of lan, wan, local"),
        ({"gossip": {"probe_interval_s": nan}}, "probe_interval_s: expected float"),
        ({"network": {"loss": 2}}, "0 to 1"),
        ({"network": {"latency_ms": [3, 1]}}, "min must not exceed max"),
        ({"network": {"latency_ms": [1]}}, "latency_ms"),
        ({"gossip": {"profile": "moon"}}, "one of lan, wan, local"),
        ({"gossip": {"suspicion_mult": 1.5}}, "suspicion_mult: expected int"),
        ({"gossip": {"probe_timeout_s": 2}}, "probe_timeout_s: must be below"),
        ({"gossip": {"fanout": 3}}, "unknown key 'fanout'"),
        ({"fault": [{"do": "explode"}]}, "fault 1: do: expected one of crash"),
        ({"fault": [{"do": "crash", "service_ms": 3}]}, "unknown key 'service_ms'"),
        ({"fault": [{"do": "slow"}]}, "service_ms must be positive"),
        ({"fault": [{"do": "pause", "for_s": 0}]}, "for_s must be positive"),
        ({"fault": [{"do": "crash", "members": "120%"}]}, "a percentage must be"),
        ({"fault": [{"do": "crash", "members": "x%"}]}, "invalid percentage"),
        ({"fault": [{"do": "crash", "members": []}]}, "members"),
        ({"fault": [{"do": "crash", "until_s": 9}]}, "until_s requires every_s"),
        ({"fault": [{"do": "crash", "at_s": 999}]}, "after the end"),
        ({"fault": {}}, r"fault: not a list; in TOML each begins with \[\[fault"),
        ({"fault": [{"do": "event"}, {"do": "event", "every_s": 1e-9}]}, "fault 2: .*every_s"),
        ({"fault": [{"do": "join", "members": "9%"}]}, "join: members must be a number"),
        ({"fault": [{"do": "join", "members": 10**9}]}, "join: members: must be 1 to"),
        ({"fault": [{"do": "link"}]}, "link: needs latency_ms"),
        ({"catalog": [{"do": "register", "services": 10**9}]}, "at most 65536 services"),
        ({"expect": {"detected_within_s": -3}}, "detected_within_s must not be negative"),
        ({"expect": {"converged": 3}}, "unknown key 'converged'"),
    ],
)
def test_invalid_scenario_is_rejected_with_a_message(table: object, complaint: str | None) -> None:
    if complaint is None:
        assert parse(table, name="x").seeds == (1,)
        return
    with pytest.raises(ConfigError, match=complaint):
        parse(table, name="x")


def test_a_file_may_begin_with_a_byte_order_mark(tmp_path: Path) -> None:
    for name, text in (("one.toml", "members = 3\r\n"), ("two.JSON", '{"members": 3}')):
        (tmp_path / name).write_text(text, encoding="utf-8-sig")
        assert load(str(tmp_path / name)).members == 3


def test_files_are_toml_or_json(tmp_path: Path) -> None:
    toml, json = tmp_path / "one.toml", tmp_path / "two.json"
    toml.write_text("members = 3\n")
    json.write_text('{"members": 4}')
    assert (load(str(toml)).name, load(str(toml)).members) == ("one", 3)
    assert (load(str(json)).name, load(str(json)).members) == ("two", 4)


def test_missing_or_unreadable_file_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="built-in scenarios: crash"):
        load(str(tmp_path / "absent.toml"))
    broken = tmp_path / "broken.toml"
    broken.write_text("members = ")
    with pytest.raises(ConfigError, match=r"broken\.toml"):
        load(str(broken))
    with pytest.raises(ConfigError):
        load(str(tmp_path))


def test_link_fault_keeps_the_network_settings_that_it_does_not_name() -> None:
    network = {"latency_ms": [40, 60], "loss": 0.01, "duplicate": 0.1}
    scenario = parse({"network": network, "fault": [{"do": "link", "loss": 0.3}]}, name="wan")
    assert scenario.faults[0].link == Link(0.04, 0.06, 0.0, 0.3, 0.1)
