from types import SimpleNamespace

import pytest

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.api.common.kv_cache import BODY_BYTES_MAX, KvResponseCache
from svcmesh.net.http.messages import Response

QUERY, ROW = ("/v1/kv/a", False), object()


def cache_with(size_bytes=0, **store_changes):
    store = {"keys": SimpleNamespace(row=lambda _: ROW), "is_fresh": True} | store_changes
    cache = KvResponseCache(SimpleNamespace(**store))
    cache.put(QUERY, "a", ROW, Response(bytes(size_bytes), {}))
    return cache


def test_only_small_responses_are_cached():
    assert cache_with(BODY_BYTES_MAX).recall(QUERY)
    assert not cache_with(BODY_BYTES_MAX + 1).recall(QUERY)


def test_response_is_served_only_to_a_token_that_can_read_its_key():
    assert cache_with().recall(QUERY, EVERYTHING)
    assert not cache_with().recall(QUERY, Authorizer(()))


@pytest.mark.parametrize(
    "change",
    [{"is_fresh": False}, {"keys": None}, {"keys": SimpleNamespace(row=lambda _: object())}],
    ids=["unconfirmed leader", "no local state", "changed key"],
)
def test_response_that_may_be_outdated_is_not_served(change):
    assert not cache_with(**change).recall(QUERY)
