"""Policy parsing: HCL and JSON, errors, and agreement with Consul's documented rules."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.acl.authorizer import UNNAMED_RESOURCES, AccessLevel, Authorizer, Resource, Rule
from svcmesh.acl.rules import RulesError, parse_policy, translate_rules

NAMES = ("", "a", "ab", "abc", "b", "b/c")
ACCESS_WORDS = {"deny": 3, "write": 2, "list": 1, "read": 0}
"""The precedence of each access level when several policies have the same rule."""
ENOUGH = {
    "deny": (),
    "read": ("read",),
    "list": ("read", "list"),
    "write": ("read", "list", "write"),
}


def rules_of(text: str) -> list[tuple[str, str, bool, str]]:
    found = parse_policy(text).rules
    return [
        (rule.resource.value, rule.name, rule.is_prefix, rule.access.name.lower()) for rule in found
    ]


@pytest.mark.parametrize(
    "text",
    [
        'key_prefix "a/" { policy = "write" } operator = "read"',
        '\ufeffkey_prefix "a/" {\r\n  policy = "write"\r\n}\r\noperator = "read"\r\n',
        'Key_Prefix = { "a/" = { Policy = "WRITE" } }\noperator = "read"',
        '{"key_prefix": {"a/": {"policy": "write"}}, "operator": "read"}',
        '{"key_prefix": [{"a/": [{"policy": "write"}]}], "operator": "read",}',
    ],
)
def test_equivalent_hcl_and_json_policies_give_the_same_rules(text: str) -> None:
    assert rules_of(text) == [("key", "a/", True, "write"), ("operator", "", False, "read")]


@pytest.mark.parametrize(
    ("text", "repeated"),
    [
        ('operator = "deny" operator = "write"', ["operator"]),
        ('operator = "deny" Operator = "write"', ["Operator"]),
        ('key "a" { policy = "deny" policy = "write" }', ["policy"]),
        ('key "a" { policy = "deny" POLICY = "write" }', ["POLICY"]),
        ('service "a" { policy="read" intentions="deny" Intentions="write" }', ["Intentions"]),
        ('{"operator": "deny", "operator": "write"}', ["operator"]),
        ('{"key": {"a": {"policy": "deny", "Policy": "write"}}}', ["Policy"]),
        ('{"key": {"a": {"policy": "deny"}}, "key": []}', []),
        ('operator = "read" operator = "read" OPERATOR = "read"', []),
        ('key "a" { policy = "deny" } Key "a" { policy = "write" }', []),
        ('key { "a" { policy = "deny" } "A" { policy = "write" } }', []),
    ],
)
def test_key_with_two_different_values_in_one_block_is_reported(text, repeated):
    assert list(parse_policy(text).repeated) == repeated


def test_stored_policy_with_two_values_keeps_granting_the_last():
    assert rules_of('key "a" { policy = "deny" Policy = "write" }') == [
        ("key", "a", False, "write")
    ]


def test_comma_in_a_name_is_preserved() -> None:
    assert rules_of('{"key": {"a,}": {"policy": "read",},},}') == [("key", "a,}", False, "read")]


def test_only_services_have_intentions() -> None:
    assert rules_of('key "a" { policy = "read" intentions = "x" }') == [("key", "a", False, "read")]


def test_duplicate_json_keys_are_merged() -> None:
    text = '{"key": {"a": {"policy": "write"}}, "key": {"b": {"policy": "deny"}}}'
    assert rules_of(text) == [("key", "a", False, "write"), ("key", "b", False, "deny")]


def test_unknown_resources_are_accepted_and_reported() -> None:
    found = parse_policy('cheese "a" { policy = "read" }\nmesh = "all"')
    assert found.rules == ()
    assert found.unknown == ("cheese", "mesh")


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("key {", "Failed to parse ACL rules: At 1:7: object expected closing RBRACE got: EOF"),
        ('{"key": ', "Failed to parse ACL rules: At 1:9: Expecting value"),
        ("{\n// x\n}", "Failed to parse ACL rules: line 2, column 1: JSON does not allow comments"),
        ("[" * 9, "Failed to parse ACL rules: At 1:1: expected: IDENT | STRING got: LBRACK"),
        ('{"a": ' * 100_000, "Failed to parse ACL rules: nested too deep"),
        (
            'key_prefix { policy = "write" }',
            'Failed to parse ACL rules: key_prefix: expected key_prefix "NAME" { policy = "read" }',
        ),
        (
            'key "a" { policy = "maybe" }',
            'Invalid key policy: "maybe" for "a": expected deny, read, list or write',
        ),
        ('node "a" {}', 'Invalid node policy: nothing for "a": expected deny, read or write'),
        ('keyring = "list"', 'Invalid keyring policy: "list": expected deny, read or write'),
        (
            'service "a" { policy = "read" intentions = "x" }',
            'Invalid service intentions policy: "x" for "a": expected deny, read or write',
        ),
    ],
)
def test_invalid_policy_is_rejected_with_the_rule_identified(text: str, problem: str) -> None:
    with pytest.raises(RulesError) as caught:
        parse_policy(text)
    assert str(caught.value) == problem


LAID_OUT = """key_prefix "a/" {
  policy = "read"
}

service_prefix "b" {
  policy     = "write"
  intentions = "deny"
}"""


@pytest.mark.parametrize(
    "text",
    [
        'key "a/" { policy = "read" } service "b" {\npolicy="write"\nintentions="deny" }',
        '{"key": {"a/": {"policy": "read"}}, '
        '"service": {"b": {"policy": "write", "intentions": "deny"}}}',
    ],
)
def test_legacy_rules_become_prefix_rules_formatted_like_consul(text: str) -> None:
    assert translate_rules(text) == LAID_OUT


def test_translation_keeps_comments_in_place() -> None:
    text = '# all\nkey "" {\n  # but\n  policy = "read" # ours\n}\n\n# end'
    assert translate_rules(text) == text.replace("key", "key_prefix")


def test_translation_loses_no_comments() -> None:
    text = 'key "" { # ours\n  policy = "read" # too\n} /* a */ /* b */'
    assert translate_rules(text) == (
        'key_prefix "" {\n  policy = "read" # ours # too\n} /* a */ /* b */'
    )


def test_translation_is_case_insensitive() -> None:
    assert (
        translate_rules('Key "a" { policy = "read" }') == 'key_prefix "a" {\n  policy = "read"\n}'
    )


# A policy rule: resource, name, whether it is a prefix, and access level.
PlainRule = tuple[str, str, bool, str]

# Intention permissions are part of service rules; they have no rule type of their own.
resources = st.sampled_from([kind.value for kind in Resource if kind is not Resource.INTENTION])
plain_rules: st.SearchStrategy[PlainRule] = st.builds(
    lambda resource, name, is_prefix, word: (
        resource,
        "" if Resource(resource) in UNNAMED_RESOURCES else name,
        is_prefix and Resource(resource) not in UNNAMED_RESOURCES,
        "read" if word == "list" and resource != "key" else word,
    ),
    resources,
    st.sampled_from(NAMES),
    st.booleans(),
    st.sampled_from(sorted(ACCESS_WORDS)),
)


def as_text(rule: PlainRule) -> str:
    resource, name, is_prefix, word = rule
    if Resource(resource) in UNNAMED_RESOURCES:
        return f'{resource} = "{word}"'
    return f'{resource}{"_prefix" * is_prefix} "{name}" {{ policy = "{word}" }}'


def plainly_allowed(
    policies: list[list[PlainRule]], default: str, resource: str, name: str, access: str
) -> bool:
    """Apply the documented order: exact match, then longest prefix, then precedence."""
    relevant = [rule for policy in policies for rule in policy if rule[0] == resource]
    fitting = [
        (not is_prefix, len(rule_name), ACCESS_WORDS[word], word)
        for _, rule_name, is_prefix, word in relevant
        if (name.startswith(rule_name) if is_prefix else name == rule_name)
    ]
    word = max(fitting)[-1] if fitting else "deny" if resource == "acl" else default
    return access in ENOUGH[word]


@given(
    policies=st.lists(
        # Within a policy the last `operator = ...` wins, so generate each rule only once.
        st.lists(plain_rules, max_size=6, unique_by=lambda rule: rule[:3]),
        max_size=4,
    ),
    default=st.sampled_from(["deny", "write"]),
    resource=resources,
    name=st.sampled_from((*NAMES, "abcd", "b/", "c")),
    access=st.sampled_from(["read", "list", "write"]),
)
def test_parsed_rules_agree_with_the_documented_semantics(
    policies: list[list[PlainRule]], default: str, resource: str, name: str, access: str
) -> None:
    name = "" if Resource(resource) in UNNAMED_RESOURCES else name
    compiled: list[Rule] = []
    for policy in policies:
        compiled += parse_policy("\n".join(map(as_text, policy))).rules
    authorizer = Authorizer(compiled, default=AccessLevel[default.upper()])
    allowed = authorizer.allows(Resource(resource), AccessLevel[access.upper()], name)
    assert allowed is plainly_allowed(policies, default, resource, name, access)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('operator = ""', []),
        ('{"operator": null}', []),
        ('Mesh = "WRITE"', [("mesh", "", False, "write")]),
        ('\ufeff{"acl": "read"}', [("acl", "", False, "read")]),
        ('{"acl": {}, "acl": "read"}', [("acl", "", False, "read")]),
        ('{"key": "x", "key": {"a": {"policy": "deny"}}}', [("key", "a", False, "deny")]),
        ('{"key": {"\\uD800": {"policy": "deny"}}}', [("key", "\ufffd", False, "deny")]),
        ('{"key": {"a": {"policy": "write", "POLICY": "deny"}}}', [("key", "a", False, "deny")]),
        (
            '{"key": [{"a": {"policy": "deny"}}], "key": [{"b": {"policy": "deny"}}]}',
            [("key", "a", False, "deny"), ("key", "b", False, "deny")],
        ),
        (
            'service "a" { policy = "read" intentions = "deny" other = "write" }',
            [("intention", "a", False, "deny"), ("service", "a", False, "read")],
        ),
    ],
)
def test_unusual_policy_gives_the_rules_that_it_states(text: str, expected: object) -> None:
    assert rules_of(text) == expected


def test_list_access_exists_only_for_keys() -> None:
    with pytest.raises(RulesError, match="Invalid node policy"):
        parse_policy('node "a" { policy = "list" }')


def test_legacy_rules_that_cannot_be_parsed_are_rejected() -> None:
    with pytest.raises(RulesError, match="Failed to parse rules"):
        translate_rules("key {")


def test_translation_of_deeply_nested_json_is_refused():
    with pytest.raises(RulesError, match="nested too deep"):
        translate_rules('{"a":' * 3000 + "1" + "}" * 3000)
