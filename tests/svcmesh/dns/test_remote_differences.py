"""A difference reproduces the server's result, or its receiver fetches the whole result."""

import asyncio

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from svcmesh.dns.remote_codec import INSTANCES_MAX, FoundInstances, LookupService, unchanged
from svcmesh.dns.remote_differences import SortedResult, fetch_by_difference
from svcmesh.errors import DecodeError
from tests.svcmesh.net.rpc.wire import received

WATCH = LookupService("web", None, "version", 30, digest="digest")
PORTS = st.lists(st.integers(7, 12), max_size=8)


def result(*ports, **fields):
    node = "n1", "10.0.0.1", {"zone": "süd", "rack": "1"}, "", ""
    instances = [(node, "web", "", port, 1, ("blue",), "", "", True) for port in ports]
    return FoundInstances("", instances, **fields)


def difference(old, new):
    return SortedResult(new).difference_from(SortedResult(old).hashes)


def fetch(old, *responses):
    """Return the outcome of a watch that gets these responses, and the requests that it sends."""
    requests = []

    async def send(lookup):
        requests.append(lookup)
        return lookup.response_untrusted(received(responses[len(requests) - 1]))

    return asyncio.run(fetch_by_difference(send, WATCH, old)), requests


@given(PORTS, PORTS, st.sampled_from([[], ["n1"]]))
@example([8, 8, 9], [8, 9, 9], [])
def test_difference_reproduces_the_new_result(old_ports, new_ports, suspects):
    old, new = result(*old_ports), result(*new_ports, suspects=suspects)
    found, _ = fetch(result(*reversed(old_ports)), difference(old, new))
    found.instances.sort(key=lambda instance: instance[3])
    assert found == result(*sorted(new_ports), suspects=suspects)


def test_difference_has_only_the_changed_instances():
    response = difference(result(1, 2, 3), result(4, 3, 1))
    assert response.instances == []
    assert (response.difference.removed, response.difference.added) == ([1], result(4).instances)


def test_result_without_a_common_instance_is_sent_in_full():
    assert difference(result(1, 2), result(3)) == result(3)


@pytest.mark.parametrize(
    "changes", [{"removed": []}, {"removed": [-1, 99]}, {"added": []}, {"digest": ""}]
)
def test_wrong_difference_is_followed_by_a_request_for_the_whole_result(changes):
    old, new = result(1, 2), result(2, 3)
    response = difference(old, new)
    wrong = replace(response, difference=replace(response.difference, **changes))
    found, requests = fetch(old, wrong, new)
    assert (found, requests[1]) == (new, LookupService("web", None, "", 0, digest=""))


def test_differences_cannot_grow_a_result_beyond_the_limit():
    old, too_large = result(*range(INSTANCES_MAX)), result(*range(INSTANCES_MAX + 1))
    assert fetch(old, difference(old, too_large), old)[0] == old


def test_second_incomplete_response_is_an_error():
    wrong = difference(result(1, 2), result(2))
    for second in wrong, unchanged(result(2)):
        with pytest.raises(DecodeError, match="complete result"):
            fetch(result(5), wrong, second)
