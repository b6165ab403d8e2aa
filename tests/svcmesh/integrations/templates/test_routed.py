"""`routed()` follows routing policies, and `servers()` and `service()` warn that they do not."""

import asyncio
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from svcmesh.client import RequestRefusedError
from svcmesh.integrations.templates.runner import Job
from svcmesh.integrations.templates.weights import whole_weights
from tests.support.builders import new_template_runner
from tests.svcmesh.integrations.templates.fake_agent import Agent, instance

ROUTED = "{% for one in routed('web') %}{{ one.id }}={{ one.weight }} {% endfor %}"


def render(directory: Path, template: str, runs: int = 1, **answers: Any) -> str:
    async def scene() -> None:
        (directory / "in").write_text(template)
        jobs = [Job(directory / "in", directory / "out")]
        runner = new_template_runner(Agent(**answers), jobs, wait_s=0)
        for _ in range(runs):
            assert await runner.run_once()

    asyncio.run(scene())
    return (directory / "out").read_text().strip()


def entry(
    id_: str, share: float = 0, weight: int = 1, status: str = "passing", address: str = "10.0.0.2"
) -> dict[str, Any]:
    """Return a health entry. With `share`, it is routed to the target named by `id_[0]`."""
    found = instance(address, service_id=id_) | {"Checks": [{"CheckID": "c", "Status": status}]}
    found["Service"]["Weights"] = {"Passing": weight, "Warning": weight}
    routing = {"Step": "targets", "Target": id_[0], "Share": share, "Weight": weight}
    return found | {"Routing": routing} if share else found


@pytest.mark.parametrize(
    ("entries", "expected"),
    [
        ([], ""),
        ([entry("c", 0.1), entry("s1", 0.9), entry("s2", 0.9)], "c=2 s1=9 s2=9"),
        ([entry("c", 0.2), entry("s1", 0.8, 3), entry("s2", 0.8, 1)], "c=1 s1=3 s2=1"),
        ([entry("c", 0.0001), entry("s", 0.9999)], "c=1 s=256"),
        ([entry("c", 0.5), entry("s1", 0.5, 0), entry("s2", 0.5, 0)], "c=2 s1=1 s2=1"),
        ([entry("s1", 1, 0), entry("s2", 1, 1)], "s2=1"),
        # Fail-open.
        ([entry("s", 1, status="critical")], "s=1"),
        # The target's other instance takes the share of the one with a host name.
        ([entry("c", 0.5), entry("s1", 0.5), entry("s2", 0.5, address="db.example")], "c=1 s1=1"),
        # No policy.
        ([entry("a", 0, 1000), entry("b", 0, 3000), entry("w", status="warning")], "a=1 b=3"),
    ],
)
def test_weights_express_the_shares(tmp_path: Path, entries: list[object], expected: str) -> None:
    assert render(tmp_path, ROUTED, web=entries) == expected


@pytest.mark.parametrize("share", [0.003, 0.0137, 0.333, 0.4999])
def test_no_two_weights_in_range_come_closer(share: float) -> None:
    low, high = whole_weights([share, 1 - share])
    best = min(abs(a / (a + b) - share) for a, b in product(range(1, 257), repeat=2))
    assert abs(low / (low + high) - share) == pytest.approx(best, abs=1e-9)


@pytest.mark.parametrize(("canaries", "warnings"), [(4, 0), (20, 1)])
def test_share_that_weights_cannot_express_is_logged_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, canaries: int, warnings: int
) -> None:
    entries = [entry("s", 0.99), *(entry(f"c{number}", 0.01) for number in range(canaries))]
    render(tmp_path, ROUTED, runs=2, web=entries)
    assert caplog.text.count("because weights end at 256") == warnings
    assert caplog.text.count("web: target c gets 7.2% instead of 1.0%") == warnings


@pytest.mark.parametrize("function", ["servers", "service"])
@pytest.mark.parametrize(
    ("policies", "advice"),
    [
        (["a.web", "web"], 'web: use routed("web")'),
        (["a.web"], 'a.web: use routed("web", tag="a")'),
        (["db"], ""),
    ],
)
def test_function_that_ignores_a_policy_keeps_its_result_and_warns_once(
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    function: str,
    policies: list[str],
    advice: str,
) -> None:
    template, listed = 2 * ROUTED.replace("routed", function), [{"Name": one} for one in policies]
    assert render(tmp_path, template, 2, web=[entry("a", 0, 999)], routing=listed) == "a=999 a=999"
    assert caplog.text.count(f"ignore the routing policy {advice}") == bool(advice)


def test_agent_without_routing_policies_causes_no_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    assert render(tmp_path, ROUTED.replace("routed", "servers"), web=[entry("a")]) == "a=1"
    assert "WARNING" not in caplog.text


def test_pod_keeps_its_label_place_and_share_whichever_agents_publish_it(tmp_path: Path) -> None:
    def pod(node: str) -> dict[str, Any]:
        found = entry("k8s:prod:default:web:a")
        found["Service"]["Meta"] = {"external-k8s-ns": "default"}
        return found | {"Node": {"Node": node}}

    for publishers in ("a", "az", "z"):
        entries = [entry("vm"), *map(pod, publishers)]
        text = render(tmp_path, ROUTED.replace("one.id", "one.label"), web=entries)
        assert text == "k8s:prod:default:web:a=1 n1_-vm=1"


def test_unknown_service_is_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    assert render(tmp_path, ROUTED, web=[], services={"WEB": []}) == ""
    assert "WARNING" not in caplog.text
    assert render(tmp_path, 2 * ROUTED, runs=2, web=[], services={"db": []}) == ""
    assert caplog.text.count('unknown service "web"') == 1


def test_service_omits_an_address_that_dns_cannot_return(tmp_path: Path) -> None:
    addresses = "10.0.0.1:80", "10.0.0.300", "db.example", "2001:db8::1"
    entries = [entry(str(number), address=one) for number, one in enumerate(addresses)]
    template = "{% for one in service('web') %}{{ one.address }} {% endfor %}"
    assert render(tmp_path, template, web=entries) == "db.example 2001:db8::1"


def test_default_domains_work_with_an_agent_that_does_not_list_its_own(tmp_path: Path) -> None:
    template = ROUTED.replace("web", "web.service.svcmesh")
    assert render(tmp_path, template, services={"web": []}, web=[entry("a")]) == "a=1"


def test_file_is_kept_while_the_domains_are_unknown(tmp_path: Path) -> None:
    class WithoutDomains(Agent):
        async def get(self, path: str, *args: Any, **options: Any) -> Any:
            if path.endswith("/domains"):
                raise RequestRefusedError(500, "")
            return await super().get(path, *args, **options)

    job = Job(tmp_path / "in", tmp_path / "out")
    job.source.write_text(ROUTED.replace("web", "web.service.example"))
    empty = {name: [] for name in ("web.service.example", "service.example", "example")}
    runner = new_template_runner(WithoutDomains(services={}, **empty), [job], wait_s=0)
    assert not asyncio.run(runner.run_once())


@pytest.mark.parametrize(
    ("call", "warns"),
    [("servers('web')", True), ("servers('web', tag='a')", False), ("routed('web')", False)],
)
def test_function_that_ignores_the_default_policy_warns(tmp_path, caplog, call, warns) -> None:
    render(tmp_path, f"{{{{ {call} }}}}", web=[entry("a")], routing=[{"Name": "*"}])
    assert ('ignore the default routing policy: use routed("web")' in caplog.text) == warns
