"""Query parameters and headers that many endpoints share."""

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest

from svcmesh.api.common import parameters
from svcmesh.api.common.store_reads import session_problem, uint_param
from svcmesh.cluster.wan.topology import DcPlace
from svcmesh.net.http.messages import ApiError
from tests.svcmesh.api.direct import call_for
from tests.svcmesh.api.fakes import DEFAULT_CONFIG, NODE_ID

AGENT = SimpleNamespace(
    config=DEFAULT_CONFIG,
    view=SimpleNamespace(datacenter="East"),
    wan=SimpleNamespace(places=lambda: asyncio.sleep(0, [DcPlace("West", ())])),
)
INVALID = object()


@pytest.mark.parametrize(
    ("parse", "results"),
    [
        pytest.param(
            parameters.wait_options,
            {
                "index=7&wait=2s": (7, 2),
                "wait=0s": (0, 300),
                "wait=-1s": (0, 300),
                "wait=1h": (0, 600),
                "index=x": INVALID,
                "wait=x": INVALID,
            },
            id="wait",
        ),
        pytest.param(
            lambda call: parameters.read_options(call).consistency,
            {
                "cached": "leader",
                "max_stale=0s": "leader",
                "max_stale=1s": "stale",
                "stale&max_stale=0s": "stale",
                "consistent": "consistent",
                "consistent&max_stale=1s": INVALID,
                "consistent&cached": INVALID,
                "max_stale=x": INVALID,
            },
            id="consistency",
        ),
        pytest.param(
            partial(parameters.limit, default=5, maximum=9),
            {"": 5, "limit=1": 1, "limit=9": 9, "limit=0": INVALID, "limit=10": INVALID},
            id="limit",
        ),
        pytest.param(
            partial(parameters.flag, name="a"),
            {"": False, "a": True, "a=1": True, "a=false": False, "a=x": INVALID},
            id="flag",
        ),
        pytest.param(
            parameters.enables_maintenance,
            {"enable=true": True, "enable=false": False, "": INVALID, "enable": INVALID},
            id="enable",
        ),
        pytest.param(
            partial(uint_param, name="cas"),
            {"": None, "cas=0": 0, "cas": INVALID, "cas=-1": INVALID},
            id="unsigned",
        ),
        pytest.param(
            parameters.reject_tenancy,
            {"ns=": None, "ap=default": None, "ap=a": INVALID, "peer=default": INVALID},
            id="tenancy",
        ),
    ],
)
def test_query_is_parsed_or_rejected(parse, results):
    def result(query):
        try:
            return parse(call_for(AGENT, f"/?{query}"))
        except ApiError:
            return INVALID

    assert {query: result(query) for query in results} == results


@pytest.mark.parametrize("header", parameters.TENANCY_HEADERS)
def test_tenancy_header_is_rejected_unless_it_is_empty(header):
    parameters.reject_tenancy(call_for(AGENT, **{header: ""}))
    with pytest.raises(ApiError, match="Invalid header"):
        parameters.reject_tenancy(call_for(AGENT, **{header: "team"}))


def test_cache_control_ignores_case_and_has_no_negative_durations():
    call = call_for(AGENT, **{"cache-control": "Max-Age=-5, stale-if-error=7, other=x"})
    assert parameters.cache_control(call) == {"max-age": 0, "stale-if-error": 7, "other": 0}


async def test_endpoint_that_is_not_forwarded_accepts_only_the_local_datacenter():
    for name in "", "EAST":
        await parameters.check_datacenter(call_for(AGENT, f"/?dc={name}"))
    for name, error in ("WEST", "not forwarded"), ("north", "No path"):
        with pytest.raises(ApiError, match=error):
            await parameters.check_datacenter(call_for(AGENT, f"/?dc={name}"))


def test_session_id_must_be_a_uuid():
    assert session_problem(NODE_ID) is None
    for text, problem in (
        ("", "missing session"),
        (NODE_ID[1:], "36 characters"),
        ("-" + NODE_ID[1:], "maximum of 4"),
        ("g" + NODE_ID[1:], "invalid byte"),
    ):
        assert problem in session_problem(text)
