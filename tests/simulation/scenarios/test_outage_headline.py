"""While the servers are down, the headline says whether service discovery continues."""

CONTINUES = "service discovery continues on this agent"


def summaries(node):
    return {node.get(f"agent/{path}")["Summary"] for path in ("doctor", "overview")}


def test_headline_says_that_discovery_continues_until_the_agent_is_alone(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    assert summaries(c1) == {""}
    s1.kill()
    cluster.advance(40)
    (summary,) = summaries(c1)
    assert summary.endswith(f"because it has lost s1; {CONTINUES}")

    c2.power_off()
    cluster.advance(60)
    (summary,) = summaries(c1)
    assert "is alone" in summary
    assert CONTINUES not in summary
    assert "port 8300" not in str(c1.get("agent/doctor")["Problems"])


def test_headline_does_not_promise_discovery_with_an_incomplete_catalog(cluster):
    s1, c1, c2 = cluster.start("s1 c1 c2")
    for node in s1, c1, c2:
        node.kill()
    c1.start()
    cluster.advance(40)
    assert CONTINUES not in "".join(summaries(c1))


def test_headline_does_not_promise_discovery_while_no_peer_responds(cluster):
    c1, *others = reversed(cluster.start("s1 s2 s3 c3 c2 c1"))
    for node in others:
        node.power_off()
    reports = [c1.get("agent/doctor") for _ in cluster.during(40)]
    silent = [one["Summary"] for one in reports if "only its local state" in str(one["Problems"])]
    assert silent
    assert CONTINUES not in "".join(silent)
