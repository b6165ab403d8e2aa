"""As in Consul, a service's empty `Meta` and `Tags` differ from omitted ones."""

import pytest


@pytest.mark.parametrize("fields", [{}, {"Meta": {}}, {"Tags": []}])
def test_empty_field_stays_empty_and_omitted_field_stays_null(cluster, fields):
    [s1] = cluster.start("s1", services=[{"ID": "file", "Name": "web", **fields}])
    [c1] = cluster.start("c1")
    c1.register("web", 80, Check={"TTL": "1h"}, **fields)
    c1.put("agent/check/pass/service:web")
    external = {"Node": "db", "Address": "10.9.9.9", "Service": {"Service": "web", **fields}}
    s1.put("catalog/register", external)
    s1.post("query", {"Name": "web", "Service": {"Service": "web"}})

    def listed():
        services = [one["Service"] for one in s1.get("query/web/execute")["Nodes"]]
        return [(one["Meta"], one["Tags"]) for one in services]

    expected = [(fields.get("Meta"), fields.get("Tags"))] * 3
    assert listed() == expected
    c1.restart()
    cluster.advance(5)
    assert listed() == expected
    service, check = s1.put(
        "txn",
        [
            {"Service": {"Verb": "get", "Node": "c1", "Service": {"ID": "web"}}},
            {"Check": {"Verb": "get", "Check": {"Node": "c1", "CheckID": "service:web"}}},
        ],
    )["Results"]
    assert service["Service"]["Tags"] == check["Check"]["ServiceTags"] == fields.get("Tags")


def test_empty_fields_are_published_but_are_no_change_in_the_history(cluster):
    [s1] = cluster.start("s1")
    s1.register("web", 80)
    cluster.advance(5)
    s1.register("web", 80, Tags=[], Meta={})
    assert s1.get("health/service/web")[0]["Service"]["Meta"] == {}
    assert "redefined" not in str(s1.get("agent/changes"))
    s1.register("web", 80, Tags=["new"])
    history = str(s1.get("agent/changes"))
    assert "redefined" in history
    assert "empty" not in history
