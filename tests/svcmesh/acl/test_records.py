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


def test_token_digest_matches_the_previous_release() -> None:
    # The digest from an earlier release. If it differed, the token would be replicated endlessly.
    assert digest_of(TOKEN).hex() == "a97120175872460ede1e40d46ce38b0a"
