"""A proxy's `Config` is accepted only as deeply nested as the API can return it."""


def nested(depth):
    value = 1
    for level in range(depth - 1):
        value = [value] if level % 2 else {"a": value}
    return {"a": value}


def requests(extra_depth):
    defaults = {"Kind": "proxy-defaults", "Name": "global"}
    yield "config", defaults | {"Config": nested(252 + extra_depth)}
    upstream = {"DestinationName": "db", "LocalBindPort": 9, "Config": nested(251 + extra_depth)}
    for fields in {"Config": nested(253 + extra_depth)}, {"Upstreams": [upstream]}:
        proxy = {"DestinationServiceName": "web"} | fields
        service = {"Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
        yield "agent/service/register", service | {"Name": "p"}
        node = {"Node": "external", "Address": "10.9.9.9"}
        yield "catalog/register", node | {"Service": service | {"Service": "p"}}


def test_config_is_readable_at_the_depth_limit_and_rejected_beyond_it(cluster):
    (s1,) = cluster.start("s1")
    for path, body in requests(0):
        s1.put(path, body)
    assert len(s1.get("config/proxy-defaults")) == 1
    assert len(s1.get("health/service/p")) == 2
    for path, body in requests(1):
        response = s1.http("PUT", path, body)
        assert response.status == 400, path
        assert "Config: nested more than" in str(response.body)
