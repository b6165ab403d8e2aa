"""Compatibility of ACL records with earlier releases."""

import pytest
from msgspec.structs import replace

from svcmesh.acl.records import (
    AuthMethod,
    BindingRule,
    BindType,
    NodeIdentity,
    Policy,
    Role,
    ServiceIdentity,
    TemplatedPolicy,
    Token,
    digest_of,
    is_global,
    newer_field,
)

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


def test_hash_of_a_stored_token_stays_as_in_the_previous_release():
    assert TOKEN.hash == "uomMUwMm2imqgnLOV2O8TS5Aj1vkenrHocc68rC+no0="


def test_change_to_the_exact_hash_is_replicated():
    assert digest_of(replace(TOKEN, has_exact_hash=True)) != digest_of(TOKEN)


TEMPLATES = (TemplatedPolicy("builtin/dns"),)
RULE = BindingRule("b", "m", BindType.SERVICE, "web")


@pytest.mark.parametrize("record", [TOKEN, Role("r", "r")], ids=["token", "role"])
def test_templated_policies_are_replicated_and_marked_as_a_newer_feature(record) -> None:
    changed = replace(record, templates=TEMPLATES)
    assert digest_of(changed) != digest_of(record)
    assert (newer_field(record), newer_field(changed)) == (None, "TemplatedPolicies")


def test_digest_depends_on_the_content_and_not_on_the_indexes() -> None:
    policy = Policy("p", "p")
    assert digest_of(replace(policy, create_index=1, modify_index=2)) == digest_of(policy)
    assert digest_of(replace(policy, text="x")) != digest_of(policy)


def test_only_bindings_to_policies_are_marked_as_a_newer_feature() -> None:
    newer = {kind for kind in BindType if newer_field(replace(RULE, bind_type=kind))}
    assert newer == {"policy", "templated-policy"}
    assert newer_field(Policy("p", "p")) is None


def test_only_policies_roles_and_global_tokens_leave_their_datacenter() -> None:
    assert all(map(is_global, [Policy("p", "p"), Role("r", "r"), TOKEN]))
    assert not any(map(is_global, [replace(TOKEN, is_local=True), AuthMethod("m", "jwt"), RULE]))


def test_token_expires_at_its_expiration_time_if_it_has_one() -> None:
    token = Token("a", expires_ns_utc=5_000_000)
    assert [token.is_expired(wall_ms=now) for now in (4, 5)] == [False, True]
    assert not Token("a").is_expired(wall_ms=5)


def test_accessor_id_is_returned_in_the_case_in_which_it_was_given() -> None:
    assert (TOKEN.accessor, replace(TOKEN, given_id="A").accessor) == ("a", "A")
