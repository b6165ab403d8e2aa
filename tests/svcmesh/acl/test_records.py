"""Compatibility of ACL records with earlier releases."""

from svcmesh.acl.records import NodeIdentity, ServiceIdentity, Token, digest_of

TOKEN = Token(
    *("a", "s", "d", ("p",), ("r",), (ServiceIdentity("web", ("dc1",)),)),
    nodes=(NodeIdentity("n", "dc1"),),
    auth_method="m",
    created_ns_utc=5,
    expires_ns_utc=6,
    modify_index=8,
)


def test_data_centers_of_neighbouring_releases_agree_on_what_is_the_same() -> None:
    # The digest from an earlier release. If it differed, the token would be replicated endlessly.
    assert digest_of(TOKEN).hex() == "a97120175872460ede1e40d46ce38b0a"
