"""Responses for a name whose traffic a routing policy divides among targets."""

from random import Random

import pytest

from dnsserver import CacheValidity, DnsConfig, NodeAnswer, ServiceAnswer, ServicePool
from dnsserver.directory.routes import (
    SRV_WEIGHT_MAX,
    Route,
    RouteTarget,
    WeightedRow,
    split_weights,
)
from tests.dnsserver.directory.helpers import WEB, data
from tests.dnsserver.fakes import Client, FakeDirectory

A, B, V6, INVALID = "10.0.0.1", "10.0.0.2", "fd00::1", "not..valid"
NODE = NodeAnswer("n", "10.9.0.1")


def routed(targets: list[dict[str, int]], config: DnsConfig | None = None, **flags: bool) -> Client:
    """Route `web` to targets with equal shares. Each has its instances' weights by address."""
    instances = ([ServiceAnswer(NODE, "web", at, 80, one[at]) for at in one] for one in targets)
    pools = (ServicePool.of(each, Random(1)) for each in instances)
    route = Route([RouteTarget(pool, "dc1", 1) for pool in pools], CacheValidity(), **flags)
    directory = FakeDirectory()
    directory.routed_services, directory.route = {"web"}, lambda *_: route
    return Client(directory, config)


@pytest.mark.parametrize(
    ("targets", "flag", "type_", "answers"),
    [
        ([{A: 1, B: 1}, {INVALID: 1}], "is_split", "A", {f"{A} {B}"}),
        ([{A: 1}, {B: 1}], "is_split", "AAAA", {""}),
        ([{A: 1}, {B: 1}], "is_split", "TXT", {""}),
        ([{A: 1}, {B: 1}], "is_split", "ANY", {A, B}),
        ([{"a.test": 1, "b.test": 0}, {V6: 1}], "is_split", "A", {"a.test", "b.test"}),
        ([{"a.test": 1, V6: 1}, {A: 1}], "is_split", "A", {A}),
        ([{WEB: 1}, {INVALID: 1}], "is_split", "SRV", {"n.node.dc1.consul"}),
        ([{INVALID: 1}], "is_split", "SRV", {""}),
        ([{"a.test": 1, "b.test": 0}, {A: 1, B: 0, V6: 1}], "is_weighted", "A", {"a.test", A}),
    ],
)
def test_responses_come_from_every_target_that_has_the_queried_type(targets, flag, type_, answers):
    client = routed(targets, **{flag: True})
    assert {" ".join(data(client.ask(WEB, type_).answer)) for _ in range(16)} == answers


@pytest.mark.parametrize("type_", ["A", "SRV"])
@pytest.mark.parametrize("truncates", [False, True])
def test_zero_answer_limit_gives_a_truncated_or_negative_response(type_, truncates):
    config = DnsConfig(udp_answer_limit=0, enable_truncate=truncates)
    seen = routed([{A: 1}, {B: 1}], config, is_split=True, is_weighted=True).ask(WEB, type_)
    assert (seen.answer, "tc" in seen.flags, not seen.authority) == ([], truncates, truncates)


def test_weighted_row_draws_nothing_if_nothing_fits():
    assert WeightedRow([(A, 1)]).draw(0, Random(1)) == []


def test_instance_weights_add_up_to_their_targets_share_and_never_round_to_zero():
    uneven, single = split_weights([(1, {1: 1, 2: 1}), (1, {1: 1})])
    assert sum(uneven.values()) == single[1] == SRV_WEIGHT_MAX
    assert split_weights([(1, {1: 100, 0: 1}), (10_000, {1: 1})])[0] == {1: 1, 0: 0}


def test_heaviest_instance_gets_the_largest_weight_that_an_srv_record_holds():
    assert split_weights([(1, {1: 1, 3: 1})]) == [{1: 21_845, 3: 65_535}]
