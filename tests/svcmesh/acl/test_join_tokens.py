import pytest
from msgspec.structs import replace

from svcmesh.acl.join_tokens import (
    JoinRole,
    JoinToken,
    JoinTokenRecord,
    agent_accessor,
    hash_secret,
    is_ephemeral,
    replication_accessor,
    token_description,
)
from svcmesh.acl.records import NodeIdentity, Token

RECORD = JoinTokenRecord("0000000a", JoinRole.CLIENT, b"", "", is_ephemeral=True)


def test_tokens_that_yield_the_ca_key_expire_after_an_hour_and_client_tokens_after_a_day() -> None:
    ttls_s = {role.value: role.default_ttl_s for role in JoinRole}
    assert ttls_s == {"client": 86_400, "server": 3600, "datacenter": 3600}


def test_token_expires_at_its_expiration_time() -> None:
    record = replace(RECORD, expires_ns_utc=5)
    assert [record.is_expired(now_ns_utc=now) for now in (4, 5)] == [False, True]


def test_error_for_a_truncated_token_does_not_contain_its_secret() -> None:
    token = JoinToken.generate(JoinRole.SERVER, datacenter="dc1", pin=64 * "a")
    assert JoinToken.parse(f" {token.reveal()}\n") == token
    with pytest.raises(ValueError, match="expected svcmesh1") as error:
        JoinToken.parse(token.reveal()[:-1])
    assert token.secret not in str(error.value)


def test_every_spelling_of_a_name_has_the_same_accessor_id() -> None:
    assert agent_accessor("Web", "DC1") == agent_accessor("web", "dc1")
    assert replication_accessor("DC2") == replication_accessor("dc2")


def test_edited_or_copied_agent_token_is_not_ephemeral() -> None:
    web, db = NodeIdentity("web", "dc1"), NodeIdentity("db", "dc1")
    token = Token(agent_accessor("web", "dc1"), "", token_description("A", RECORD), nodes=(web,))
    assert is_ephemeral(token, "dc1")
    for change in ({"description": "A"}, {"nodes": ()}, {"nodes": (web, db)}, {"id": "copy"}):
        assert not is_ephemeral(replace(token, **change), "dc1")


def test_token_needs_its_secret_and_is_invalidated_only_by_a_known_different_ca() -> None:
    record = replace(RECORD, secret_hash=hash_secret("secret"), pin="ca")
    assert [record.has_secret(given) for given in ("secret", "Secret", "")] == [True, False, False]
    assert [record.is_invalidated(pin) for pin in ("ca", "", "new")] == [False, False, True]
    assert not record.is_expired(now_ns_utc=2**62)


def test_agent_token_from_an_ordinary_join_token_is_not_ephemeral() -> None:
    description = token_description("A", replace(RECORD, is_ephemeral=False))
    token = Token(
        agent_accessor("web", "dc1"), "", description, nodes=(NodeIdentity("web", "dc1"),)
    )
    assert not is_ephemeral(token, "dc1")
