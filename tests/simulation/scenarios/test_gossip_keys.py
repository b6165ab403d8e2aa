"""docs/security.md: rotating the gossip keys of the LAN and WAN pools."""

from base64 import b64encode

OLD, NEW, WAN = (b64encode(letter * 32).decode() for letter in (b"a", b"b", b"c"))


def rotate(node, old, new, query=""):
    for request, key in ((node.post, new), (node.put, new), (node.delete, old)):
        request(f"operator/keyring{query}", {"Key": key})


def keys(node):
    """Return the keys of the WAN pool and those of the LAN pool."""
    return [[*ring["Keys"]] for ring in node.get("operator/keyring")]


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
