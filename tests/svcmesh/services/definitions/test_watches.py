"""The request and the handler of a watch from a configuration file."""

import pytest

from svcmesh.errors import SvcmeshError
from svcmesh.services.definitions.watches import HttpHandler, parse_watch_definition


def parse(**fields):
    return parse_watch_definition(fields, where="watches[0]")


@pytest.mark.parametrize(
    ("fields", "query"),
    [
        ({}, []),
        ({"tag": "a"}, [("tag", "a")]),
        ({"tag": ["a", "b"]}, [("tag", "a"), ("tag", "b")]),
        ({"passingonly": True}, [("passing", "1")]),
        ({"filter": "Port == 1"}, [("filter", "Port == 1")]),
        ({"token": "secret"}, [("token", "secret")]),
    ],
)
def test_each_parameter_reaches_the_query(fields, query):
    assert [*parse(type="service", service="web", args=["x"], **fields).request.query] == query


@pytest.mark.parametrize(
    ("config", "method", "timeout_s"),
    [({}, "POST", 10), ({"method": "PUT", "timeout": "2s"}, "PUT", 2)],
)
def test_http_handler_always_has_a_method_and_a_timeout(config, method, timeout_s):
    config = {"path": "http://h/", **config}
    watch = parse(type="nodes", handler_type="http", http_handler_config=config)
    assert watch.handler == HttpHandler("http://h/", method, timeout_s=timeout_s)


@pytest.mark.parametrize(
    "fields", [{"type": "unknown"}, {"type": "key"}, {"type": "nodes", "service": "web"}]
)
def test_invalid_request_is_rejected_with_the_position_of_the_watch(fields):
    with pytest.raises(SvcmeshError, match=r"watches\[0\]"):
        parse(args=["x"], **fields)
