"""What an agent saves and publishes for unusual registrations."""


def test_tokens_in_a_registration_are_not_saved_at_any_depth(cluster):
    [s1] = cluster.start("s1")
    check = {"TTL": "1h", "Token": "hunter2"}
    sidecar = {
        "token": "hunter2",
        "Checks": [check],
        "Meta": {"Token": "in-meta"},
        "Proxy": {"Config": {"token": "in-config"}},
    }
    s1.register("web", 80, Token="hunter2", Check=check, Connect={"SidecarService": sidecar})
    s1.put("agent/check/register", {"Name": "disk", **check})
    s1.stop()
    saved = b"".join(path.read_bytes() for path in s1.data_dir.rglob("*") if path.is_file())
    assert [text in saved for text in (b"hunter2", b"in-meta", b"in-config")] == [False, True, True]


def test_check_with_the_id_serfhealth_decides_the_health_of_only_its_own_instance(cluster):
    [s1] = cluster.start("s1")
    s1.register("web", 80, Check={"CheckID": "serfHealth", "TTL": "1h"})
    s1.register("db", 81, Check={"CheckID": "serfHealth:local", "TTL": "1h"})
    s1.put("agent/check/pass/serfHealth:local")

    def passing():
        cluster.advance(1)
        return [name for name in ("web", "db") if s1.get(f"health/service/{name}?passing")]

    assert passing() == ["db"]
    s1.put("agent/check/pass/serfHealth")
    assert passing() == ["web", "db"]
    s1.put("agent/check/fail/serfHealth")
    s1.restart()
    assert passing() == ["db"]
    s1.put("agent/check/deregister/serfHealth")
    assert passing() == ["web", "db"]
