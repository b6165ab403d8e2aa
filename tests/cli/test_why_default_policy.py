"""The notes of `svcmesh why` on the default routing policy."""

import pytest

from tests.cli.conftest import Run, StubApi

NOTE = "The default routing policy could not ask {} for instances of web"
FORMER = {"Instances": [], "Former": [], "Complete": True}


@pytest.fixture(autouse=True)
def _agent(api: StubApi) -> None:
    api.answer("/v1/catalog/datacenters", ["dc1"])


@pytest.mark.parametrize("name", ["web", "web.service.consul"])
@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize(
    ("not_asked", "names"), [(["dc2"], "dc2"), ([], "other datacenters"), (None, None)]
)
def test_datacenter_that_could_not_be_asked_is_named(
    run: Run, api: StubApi, name: str, is_known: bool, not_asked: list[str] | None, names: str
) -> None:
    verdicts = {"Instances": [], "Policy": "", "Step": "", "NotAsked": not_asked}
    api.answer("/v1/agent/why/dns/web", verdicts)
    if is_known:
        removal = {"ServiceID": "web", "Node": "n1", "At": "2026-01-01T00:00:00Z", "Reason": ""}
        api.answer("/v1/agent/why/service/web", FORMER | {"Former": [removal]})
    result = run("why", name)
    assert result.status == (0 if is_known else 1)
    assert (result.out + result.err).count(NOTE.format(names)) == (names is not None)


def test_name_that_only_the_default_answers_is_explained(run: Run, api: StubApi) -> None:
    instance = {
        "Node": "t1", "Service": "web", "ServiceID": "", "Datacenter": "dc2", "Address": "10.2.0.1",
        "Port": 80, "Answered": True, "Target": "web.service.dc2", "Reasons": [],
        "ExcludedByPolicy": "", "HiddenByACLs": "",
    }  # fmt: skip
    verdicts = {"Instances": [instance], "Policy": "web", "Step": "failover", "Inherited": True}
    api.answer("/v1/agent/why/dns/web", verdicts)
    assert "1 instance in dc2, by the default routing policy" in run("why", "web").out
