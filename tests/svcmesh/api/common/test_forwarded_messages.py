"""The contents and limits of HTTP requests and responses that travel between agents."""

from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from svcmesh.api.common import forwarding
from svcmesh.api.common.forwarded_messages import LeaderRequest, PackedRequest, PackedResponse
from svcmesh.api.common.parameters import wait_options
from svcmesh.cluster.wan.messages import UNCONFIRMED
from svcmesh.errors import DecodeError
from svcmesh.net.http.messages import ApiError
from svcmesh.net.rpc import OutcomeUnknownError, RpcError
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.store.results import NoLeaderError
from svcmesh.store.state import VALUE_BYTES_MAX
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.api.direct import DirectApi, call_for


def packed(method="GET", target="/", headers=None, content=b""):
    return PackedRequest(method, target, headers or {}, content, "n1", "")


@pytest.mark.parametrize("excess", [0, 1])
def test_sizes_are_limited(excess, monkeypatch):
    for request in (
        packed(target=(forwarding.TARGET_BYTES_MAX + excess) * "/"),
        packed(content=bytes(VALUE_BYTES_MAX + excess)),
    ):
        with pytest.raises(RpcError) if excess else nullcontext():
            forwarding.unpack_request_untrusted(request)
    monkeypatch.setattr(forwarding, "ANSWER_BYTES_MAX", 10)
    response = forwarding.limit_size(
        PackedResponse(200, {}, bytes(10 + excess), ""), is_write=False
    )
    assert response.status == (500 if excess else 200)
    assert UNCONFIRMED.encode() not in response.content


def test_response_needs_a_valid_status_and_headers_and_loses_its_content_length():
    for status, value in (199, ""), (600, ""), (200, "\r"), (200, "\n"):
        with pytest.raises(ApiError, match="malformed"):
            forwarding.response_untrusted(PackedResponse(status, {"A": value}, b"", ""))
    for status in 200, 599:
        response = PackedResponse(status, {"A": "b", "Content-Length": "9"}, b"", "")
        assert forwarding.response_untrusted(response).headers == {"A": "b"}


def test_request_keeps_its_client_and_first_agent_but_not_its_token(agent):
    call = call_for(agent, "/?token=a&stale", authorization="Bearer a")
    assert forwarding.pack_request(call, b"") == packed(target="/?stale")
    call.request.remote, call.origin = "10.0.0.1", "first"
    request = forwarding.pack_request(call, b"")
    assert request.origin == "first"
    assert forwarding.unpack_request_untrusted(request).headers == {"x-forwarded-for": "10.0.0.1"}


def test_only_a_get_request_is_a_read():
    assert [LeaderRequest(packed(method), 0).is_read for method in ("GET", "PUT")] == [True, False]


def test_only_an_unknown_outcome_is_marked_as_unconfirmed_and_only_once():
    errors = NoLeaderError(), OutcomeUnknownError("timeout"), OutcomeUnknownError(UNCONFIRMED)
    assert [str(forwarding.forwarded_error(one)).count(UNCONFIRMED) for one in errors] == [0, 1, 1]


def test_wait_ends_before_the_rpc_times_out_and_is_never_extended(agent):
    def wait_s(timeout_s, *, is_foreign=False):
        call = call_for(agent, "/?index=1&wait=60s")
        forwarding.limit_wait(call, timeout_s, is_foreign=is_foreign)
        return wait_options(call)[1]

    assert wait_s(600) == 60
    assert 10 < wait_s(30) < 30
    assert wait_s(600, is_foreign=True) == 1
    assert wait_s(0) == wait_s(0, is_foreign=True) == 0.001


@pytest.mark.parametrize("method", ["GET", "PUT"])
async def test_other_datacenter_gets_the_clients_token_or_else_the_default_token(method):
    async def echo_token(*_):
        return [200, {}, TOKEN.get().encode(), ""]

    api = DirectApi(agent_with_acls(Tokens({}), 'tokens { default = "default" }'))
    api.agent.remote.others["dc2"] = echo_token
    for token, sent in ("own", "own"), ("", "default"):
        assert (await api.call(method, "/v1/kv/a?dc=dc2", token=token)).text == sent
    assert api.agent.remote.calls[0] == ("dc2", method == "PUT", forwarding.TIMEOUT_S, 0)


async def test_addresses_are_translated_only_in_catalog_reads_and_with_the_setting(agent):
    api, body = DirectApi(agent), b'{"Address":"lan","TaggedAddresses":{"wan":"wan"}}'
    agent.remote.call = AsyncMock(return_value=PackedResponse(200, {}, body, ""))
    assert (await api.get("/v1/catalog/nodes?dc=dc2")).body == body
    agent.config = replace(agent.config, translate_wan_addrs=True)
    assert (await api.get("/v1/catalog/nodes?dc=dc2")).body == body.replace(b"lan", b"wan")
    assert (await api.get("/v1/kv/a?raw&dc=dc2")).body == body


async def test_undecodable_response_is_reported_as_malformed(agent):
    agent.remote.failure = DecodeError("response", "truncated")
    assert (await DirectApi(agent).get("/v1/kv/a?dc=dc2")).text == forwarding.MALFORMED_RESPONSE


async def test_blocking_query_names_the_server_that_issued_its_index(agent):
    api, response = DirectApi(agent), PackedResponse(200, {"X-Consul-Index": "7"}, b"", "s1")
    agent.remote.call = AsyncMock(return_value=response)
    for index in 7, 7, 8:
        await api.get(f"/v1/catalog/nodes?dc=dc2&index={index}")
    assert [one.args[1].run for one in agent.remote.call.call_args_list] == ["", "s1", ""]
