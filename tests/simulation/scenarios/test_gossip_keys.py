"""docs/operate/security.md: rotating the gossip keys of the LAN and WAN pools."""

import pytest

from tests.simulation.scenarios.gossip_keys import NEW, OLD, WAN, keys, rotate


def test_lan_rotation_does_not_change_a_wan_key_that_was_separated_without_a_restart(cluster):
    [s1] = cluster.start("s1", encrypt=OLD)
    rotate(s1, OLD, WAN, "?wan")
    s1.settings["encrypt_wan"] = WAN
    s1.reload()

    rotate(s1, OLD, NEW)
    assert keys(s1) == [[WAN], [NEW]]


def test_shared_key_is_rotated_by_repeating_the_steps_in_each_datacenter(cluster):
    s1, t1 = cluster.start("s1 t1", encrypt=OLD)
    rotate(s1, OLD, NEW)
    assert keys(t1) == [[NEW], [OLD]]
    rotate(t1, OLD, NEW)
    assert keys(s1) == keys(t1) == [[NEW], [NEW]]


def test_outdated_key_is_reported_for_each_pool_from_the_restart_until_it_is_updated(cluster):
    [s1] = cluster.start("s1", encrypt=OLD)
    rotate(s1, OLD, NEW)
    assert "gossip key" not in str(s1.doctor())

    s1.restart()
    assert keys(s1) == [[NEW], [NEW]]
    for text in str(s1.doctor()), str(cluster.log.lines):
        assert "LAN gossip key: encrypt is ignored" in text
        assert "WAN gossip key: encrypt is ignored" in text

    s1.settings["encrypt"] = NEW
    s1.reload()
    cluster.wait_until(lambda: "gossip key" not in str(s1.doctor()))


@pytest.mark.slow
def test_separate_wan_key_survives_a_restart_and_is_reported_until_it_is_configured(cluster):
    [s1] = cluster.start("s1", encrypt=OLD)
    rotate(s1, OLD, WAN, "?wan")
    s1.restart()
    assert keys(s1) == [[WAN], [OLD]]
    assert "set encrypt_wan to the new key" in str(s1.doctor())

    s1.settings["encrypt_wan"] = WAN
    s1.restart()
    assert "gossip key" not in str(s1.doctor())


@pytest.mark.parametrize("wan_key", ["", WAN], ids=["shared", "separate"])
def test_key_change_says_so_if_it_skips_the_wan_pool(cluster, wan_key):
    [s1] = cluster.start("s1", encrypt=OLD, encrypt_wan=wan_key)
    note = s1.http("POST", "operator/keyring", {"Key": NEW}).headers.get("x-svcmesh-note", "")
    assert ("only the LAN pool" in note) is (NEW not in keys(s1)[0]) is bool(wan_key)


def test_partial_list_has_the_keys_of_the_members_that_respond(cluster):
    s1, c1 = cluster.start("s1 c1", encrypt=OLD)
    c1.pause()
    strict, partial = (s1.begin("GET", f"operator/keyring{query}") for query in ("", "?partial"))
    assert "1/2 nodes reported" in strict.wait().text
    assert partial.wait().json[-1]["Keys"] == {OLD: 1}
