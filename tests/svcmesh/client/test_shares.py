"""A picker follows the shares of a routing policy."""

import threading
from collections import Counter
from pathlib import Path
from random import Random

import pytest

from svcmesh.client import (
    AsyncClient,
    ClientConfig,
    HealthStatus,
    Instance,
    LeastPending,
    Nearest,
    Picker,
    RandomChoice,
    RoundRobin,
    Routing,
    ServiceQuery,
)
from svcmesh.client.policies import Policy
from tests.support.patience import until
from tests.svcmesh.api.client import serving
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.api.routed import add
from tests.svcmesh.routing.fakes import delete_policy, set_policy


class Uncopyable(RandomChoice):
    def __init__(self, rng: Random) -> None:
        super().__init__(rng)
        self.lock = threading.Lock()


def instance(id_: str, target: str, share: float, weight: int = 1) -> Instance:
    return Instance(
        service="web", id=id_, node="n1", address="::1", port=80, weight=weight,
        routing=Routing(step="targets", target=target, share=share),
    )  # fmt: skip


CANARY = instance("canary", "canary.web", 0.1)
STABLE = instance("big", "web", 0.9, weight=2), instance("small", "web", 0.9)


def picks(picker: Picker, count: int = 3000) -> Counter[str]:
    return Counter(picker.pick().id for _ in range(count))


@pytest.mark.parametrize("kind", [RoundRobin, RandomChoice, LeastPending, Nearest, Uncopyable])
def test_target_is_chosen_by_share_with_every_balancing_policy(kind: type[RoundRobin]) -> None:
    policy: Policy = kind(Random(1))
    picker = Picker(policy, rng=Random(1))
    picker.update([CANARY, *STABLE])
    assert 240 <= picks(picker)["canary"] <= 360


def test_balancing_policy_applies_within_a_target() -> None:
    picker = Picker(rng=Random(1))
    picker.update([CANARY, *STABLE])
    found = picks(picker)
    assert abs(found["big"] - 2 * found["small"]) <= 2


def test_share_of_an_ejected_target_goes_to_the_others() -> None:
    picker = Picker(rng=Random(1), clock=lambda: 1.0)
    picker.update([CANARY, *STABLE])
    picker.fail(CANARY)
    assert picks(picker, 300) == {"big": 200, "small": 100}


async def test_only_a_picker_without_other_selections_follows_the_policy(tmp_path: Path) -> None:
    agent = FakeAgent()
    add(agent, "web")
    add(agent, "down", name="orders", status="critical")
    config = ClientConfig(cache_dir=tmp_path)
    async with serving(agent) as api, AsyncClient(api.base, config=config) as client:
        async with client.picker("web") as picker:
            assert picker.pick().routing is None
            set_policy(agent.view, "web", "orders=1", FailOpen=True)
            await until(lambda: picker.pick().id == "down")
            chosen = picker.pick()
            assert chosen.status is HealthStatus.CRITICAL
            assert chosen.routing == Routing(step="fail-open", target="orders", share=1.0)
            assert [one.id for one in await client.instances("web")] == ["web"]
            async with client.picker(ServiceQuery("web", health="passing")) as plain:
                assert plain.pick().id == "web"
            await until(lambda: any("orders" in one.read_text() for one in tmp_path.glob("web*")))
        delete_policy(agent.view, "web")
        async with client.picker("web") as picker:
            assert picker.pick() == chosen
            await until(lambda: picker.pick().id == "web")
