"""Rotates and lists gossip keys."""

from base64 import b64encode

OLD, NEW, WAN = (b64encode(letter * 32).decode() for letter in (b"a", b"b", b"c"))


def rotate(node, old, new, query=""):
    for request, key in ((node.post, new), (node.put, new), (node.delete, old)):
        request(f"operator/keyring{query}", {"Key": key})


def keys(node):
    """Return the keys of the WAN pool and those of the LAN pool."""
    return [[*ring["Keys"]] for ring in node.get("operator/keyring")]
