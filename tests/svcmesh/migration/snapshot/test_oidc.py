"""Conversion of `oidc` auth methods. The fields follow Consul's documentation."""

import time
from io import BytesIO
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from svcmesh.acl.logins import LoginError, identify, read_config
from svcmesh.acl.records import AuthMethod, BindingRule, Token
from svcmesh.migration.cutover.rollback_records import RollbackRecords, consul_only_records
from svcmesh.migration.snapshot.api_records import record_of
from svcmesh.migration.snapshot.builder import AUTH_METHODS, StateBuilder
from svcmesh.migration.snapshot.conversion import collect_untrusted
from svcmesh.migration.snapshot.kinds import RecordType
from svcmesh.migration.snapshot.stream import RawRecord
from svcmesh.store.forwarding.archive import ArchiveError

ISSUER, CLIENT = "https://id.example.com", "consul-ui"
KEY, OTHER_KEY = rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP256R1())
INDEXES = {"CreateIndex": 7, "ModifyIndex": 8}
CONFIG: dict[str, Any] = {
    "OIDCDiscoveryURL": ISSUER,
    "oidcClientID": CLIENT,
    "OIDCClientSecret": "secret",
    "AllowedRedirectURIs": ["http://localhost:8550/oidc/callback"],
    "OIDCScopes": ["groups"],
    "VerboseOIDCLogging": True,
    "ClaimMappings": {"team": "team"},
    "ListClaimMappings": {"groups": "groups"},
}
RULE = {"ID": "r1", "AuthMethod": "corp", "BindType": "service", "BindName": "web", **INDEXES}


def records(config: dict[str, Any], rule: dict[str, Any]) -> list[RawRecord]:
    method = {"Name": "corp", "Type": "oidc", "Config": {**CONFIG, **config}, **INDEXES}
    role = {"ID": "r", "Name": "team-", **INDEXES}
    token = {"AccessorID": "t", "SecretID": "s", "AuthMethod": "corp", **INDEXES}
    return [
        record_of(RecordType.AUTH_METHOD, method),
        record_of(RecordType.BINDING_RULE, {**RULE, **rule}),
        record_of(RecordType.ROLE, role),
        record_of(RecordType.TOKEN, token),
    ]


def converted(
    config: dict[str, Any] | None = None, rule: dict[str, Any] | None = None, *skipped: str
) -> StateBuilder:
    into = StateBuilder(BytesIO(), skipped, agents=None)
    collect_untrusted(records(config or {}, rule or {}), into)
    return into


def method_of(into: StateBuilder) -> AuthMethod:
    (found,) = (one for one in into.access if isinstance(one, AuthMethod))
    return found


def test_id_token_logs_in_with_the_same_mappings() -> None:
    into = converted()
    method, now = method_of(into), time.time()
    assert method.kind == "jwt"
    assert "secret" not in str(method.config)
    assert [type(one) for one in into.access].count(Token) == 1
    claims = {"iss": ISSUER, "aud": CLIENT, "iat": now, "exp": now + 60, "team": "ops"}
    shown = jwt.encode({**claims, "groups": ["a", "b"]}, KEY, "RS256")
    found = identify(shown, read_config(method.config), [KEY.public_key()], now_utc=now)
    assert (found.values, found.lists) == ({"team": "ops"}, {"groups": ["a", "b"]})
    (note,) = into.notes
    assert f"ID token from {ISSUER} for the client '{CLIENT}'" in note


@pytest.mark.parametrize(
    ("changed", "algorithm"),
    [
        ({"aud": "another"}, "RS256"),
        ({"aud": None}, "RS256"),
        ({"iss": "https://elsewhere"}, "RS256"),
        ({"exp": 999}, "RS256"),
        ({"exp": None}, "RS256"),
        ({}, "ES256"),
    ],
)
def test_invalid_id_token_is_rejected(changed: dict[str, Any], algorithm: str) -> None:
    claims = {"iss": ISSUER, "aud": CLIENT, "iat": 900, "exp": 2000, **changed}
    claims = {name: value for name, value in claims.items() if value is not None}
    key = KEY if algorithm == "RS256" else OTHER_KEY
    config = read_config(method_of(converted()).config)
    with pytest.raises(LoginError):
        identify(jwt.encode(claims, key, algorithm), config, [key.public_key()], now_utc=1000)


@pytest.mark.parametrize(
    ("config", "named"),
    [
        ({"BoundAudiences": ["api"]}, "BoundAudiences"),
        ({"OIDCACRValues": ["mfa"]}, "OIDCACRValues"),
        ({"ClaimMappings": {"/nonce": "team"}}, "nonce"),
        ({"oidcClientID": ""}, "OIDCClientID"),
        ({"OIDCDiscoveryURL": ""}, "OIDCDiscoveryURL"),
        ({"JWTSupportedAlgs": ["none"]}, "none"),
    ],
)
def test_config_that_would_widen_access_is_rejected_with_its_tokens(
    config: dict[str, Any], named: str
) -> None:
    with pytest.raises(ArchiveError, match=rf"'corp' with 1 login tokens: .*{named}"):
        converted(config)
    assert not [one for one in converted(config, {}, AUTH_METHODS).access if isinstance(one, Token)]


@pytest.mark.parametrize(
    ("rule", "is_taken"),
    [
        ({"Selector": 'value.team == "ops" and "admins" in list.groups'}, True),
        ({"Selector": 'value.team != "" and not list.groups is empty'}, True),
        ({"Selector": 'value.team matches "^ops"'}, True),
        ({"Selector": 'value.team != "guests"'}, False),
        ({"Selector": 'value.team == "ops" or "guests" not in list.groups'}, False),
        ({"Selector": 'not (value.team == "guests")'}, False),
        ({"Selector": 'value.team matches "ops|"'}, False),
        ({"Selector": '"" not in list.groups'}, False),
        ({"Selector": '"team" in value'}, True),
        ({"Selector": '"team" not in value'}, False),
        ({"BindName": "${value.team}"}, True),
        ({"BindName": "web-${value.team}"}, True),
        ({"BindName": "${value.team}web"}, False),
        ({"BindName": "x-${value.team}", "BindType": "role"}, True),
        ({"BindName": "team-${value.team}", "BindType": "role"}, False),
        ({"BindName": "Team-${value.team}", "BindType": "role"}, False),
    ],
)
def test_binding_rule_that_matches_a_missing_claim_is_rejected(
    rule: dict[str, str], is_taken: bool
) -> None:
    """Consul fetched claims from `userinfo`, which an ID token may lack."""
    if is_taken:
        assert [one.id for one in converted({}, rule).access if isinstance(one, BindingRule)] == [
            "r1"
        ]
        return
    with pytest.raises(ArchiveError, match="of binding rule r1 can also match when a claim is"):
        converted({}, rule)


def test_binding_rule_matches_its_method_case_insensitively() -> None:
    """Consul stores the name as it was given."""
    (rule,) = (
        one for one in converted({}, {"AuthMethod": "Corp"}).access if isinstance(one, BindingRule)
    )
    assert rule.auth_method == "corp"
    with pytest.raises(ArchiveError, match="of binding rule r1 can also match"):
        converted({}, {"AuthMethod": "Corp", "Selector": 'value.team != "guests"'})


def test_rollback_restores_the_oidc_method_unless_it_changed() -> None:
    original, *_ = given = records({}, {})
    left = RollbackRecords.unpack(RollbackRecords(3, (), consul_only_records(given)).pack())
    converted_method = {"Name": "corp", "Type": "jwt", "Config": {}, **INDEXES}
    same = record_of(RecordType.AUTH_METHOD, converted_method)
    changed = record_of(RecordType.AUTH_METHOD, {**converted_method, "ModifyIndex": 9})
    same_again, changed_again = left.originals([same, changed])
    assert same_again.value == original.value
    assert changed_again is changed
