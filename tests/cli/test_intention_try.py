"""`intention try` covers every datacenter that shares the intentions."""

from collections.abc import Callable

import pytest

from tests.cli.conftest import Result, StubApi

SEEN = "/v1/connect/intentions/seen"
ROOTS = "/v1/connect/ca/roots"
CALL = {"Source": "web", "Destination": "db", "Calls": 0, "Refused": []}


@pytest.mark.parametrize(
    ("domain", "http_status", "status", "text"),
    [
        ("a", 200, 2, "This would deny in datacenter dc2:\nweb => db"),
        ("a", 500, 1, "Error previewing the intention in datacenter dc2"),
        ("b", 200, 0, "This would deny no connection"),
    ],
)
def test_other_datacenters_of_the_mesh_are_asked(
    api: StubApi, run: Callable[..., Result], domain: str, http_status: int, status: int, text: str
) -> None:
    api.answer("/v1/catalog/datacenters", ["dc1", "dc2"])
    api.answer(ROOTS, {"Roots": [], "TrustDomain": "a"})
    api.then(ROOTS, {"Roots": [], "TrustDomain": domain})
    api.answer(SEEN, [])
    api.then(SEEN, [CALL], status=http_status)
    result = run("intention", "try", "-deny", "*", "db")
    assert result.status == status
    assert (result.out + result.err).startswith(text)
