"""The cache of responses from other datacenters."""

from svcmesh.api.common.remote_cache import CachePolicy, RemoteResponseCache
from svcmesh.net.http.messages import Response

CACHED = CachePolicy(is_cached=True, age_s_max=60.0, stale_s_max=0.0)
KEY = ("dc2", "/v1/catalog/nodes", False, None)


def test_response_requested_earlier_does_not_replace_a_later_one() -> None:
    cache = RemoteResponseCache()
    earlier, later = cache.clock() - 1.0, cache.clock()
    cache.keep(KEY, Response(b"new", {}), CACHED, requested_at=later)
    assert cache.keep(KEY, Response(b"old", {}), CACHED, requested_at=earlier).body == b"old"
    cached = cache.fresh(KEY, CACHED)
    assert cached is not None
    assert cached.body == b"new"
