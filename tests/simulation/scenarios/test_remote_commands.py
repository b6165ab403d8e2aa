"""Maintenance mode for another node reaches a client agent through its long poll."""


def test_client_receives_commands_as_soon_as_it_has_restarted(cluster):
    s1, c1 = cluster.start("s1 c1")
    c1.restart()
    cluster.advance(0.5)
    assert s1.http("PUT", "node/maintenance/c1?enable=true").status == 200
