"""Which two pools count as copies of each other."""

from types import SimpleNamespace

import pytest

from gossip.serf.events import MemberStatus
from gossip.serf.restart_grace import AWAY_TAG
from svcmesh.cluster.lan.copied_pools import find_twins


def pool(text):
    """Return members such as `s1@a`. A final `!` means failed, and `~` means away."""
    return [
        SimpleNamespace(
            address=word.rstrip("!~").partition("@")[2],
            status=MemberStatus.FAILED if "!" in word else MemberStatus.ALIVE,
            tags={"id": word[:2], "role": "consul" if word[0] == "s" else "node"}
            | ({AWAY_TAG: "1"} if "~" in word else {}),
        )
        for word in text.split()
    ]


@pytest.mark.parametrize(
    ("copies", "originals", "expected"),
    [
        pytest.param("s1@x c1@y", "s1@a c1@b c2@c", "x a", id="clones"),
        pytest.param("s1@x c1@y c2@c!", "s1@a! s2@d c1@b c2@c", "y b", id="one original runs"),
        pytest.param("s1@x", "s1@a c1@b", "", id="single clone"),
        pytest.param("c1@x c2@y s1@a!", "s1@a c1@b c2@c", "", id="only clients are clones"),
        pytest.param("s1@x c1@y", "s1@a! c1@b c2@c", "", id="no original server runs"),
        pytest.param("s1@x c1@y c9@z", "s1@a c1@b", "", id="a host is new"),
        pytest.param("s1@x c1@b", "s1@a c1@b!", "", id="a host has kept its address"),
        pytest.param("s1@x c1@y", "s1@a! c1@b! s2@c", "", id="moved"),
        pytest.param("s1@x c1@y", "s1@a~ c1@b~ s2@c", "", id="restarting"),
    ],
)
def test_pool_is_a_copy_only_if_all_its_hosts_are_listed_elsewhere(copies, originals, expected):
    twins = find_twins(pool(copies), pool(originals)) or ()
    assert " ".join(one.address for one in twins) == expected
