"""The cache of responses from other datacenters."""

from svcmesh.api.common.remote_cache import CachePolicy, RemoteResponseCache
from svcmesh.net.http.messages import Response

CACHED = CachePolicy(is_cached=True, age_s_max=60.0, stale_s_max=0.0)
KEY = ("dc2", "/v1/catalog/nodes", False, None)


def test_an_answer_that_was_asked_for_earlier_does_not_replace_a_later_one() -> None:
    answers = RemoteResponseCache()
    earlier, later = answers.clock() - 1.0, answers.clock()
    answers.keep(KEY, Response(b"new", {}), CACHED, asked_at=later)
    assert answers.keep(KEY, Response(b"old", {}), CACHED, asked_at=earlier).body == b"old"
    kept = answers.fresh(KEY, CACHED)
    assert kept is not None
    assert kept.body == b"new"
