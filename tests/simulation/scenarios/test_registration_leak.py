"""Every agent can tell which host is leaking registrations."""


def test_doctor_on_another_agent_names_the_host_and_its_own_budget(cluster):
    s1, c1 = cluster.start("s1 c1")
    for number in range(3):
        leaked = {"Name": "worker", "ID": f"w{number}", "Tags": ["x" * 1000]}
        c1.put("agent/service/register", leaked | {"Check": {"TTL": "1h"}})
    c1.settings["limits"] = {"catalog_max_host_size": 16384}
    c1.reload()
    cluster.advance(15)
    report = str(s1.doctor())
    assert "all 3 instances are starting on c1" in report
    assert "c1: its services and checks use 6 KiB of 16 KiB" in report
