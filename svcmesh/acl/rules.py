"""Parses ACL policies in Consul's HCL or JSON syntax into rules."""

import json
import re
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Final

from msgspec import Struct

from svcmesh.acl.authorizer import OPERATOR_SUBSETS, UNNAMED_RESOURCES, AccessLevel, Resource, Rule
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.json_fields import replace_lone_surrogates
from svcmesh.lib.json_text import common_mistake

NOT_PARSED: Final = "Failed to parse ACL rules"
_TOO_DEEP: Final = f"{NOT_PARSED}: nested too deep"

_ACCESS: Final = {access.name.lower(): access for access in AccessLevel}
_WITHOUT_PREFIX: Final = UNNAMED_RESOURCES | {Resource.INTENTION}
_HEADS: Final[Mapping[str, tuple[Resource, bool]]] = {
    **{
        resource.value: (resource, False)
        for resource in Resource
        if resource is not Resource.INTENTION
    },
    **{
        f"{resource.value}_prefix": (resource, True)
        for resource in Resource
        if resource not in _WITHOUT_PREFIX
    },
}
"""Maps each rule keyword to its resource and whether it matches by prefix."""

_PREFIXED: Final = {
    resource.value: f"{resource.value}_prefix"
    for resource in Resource
    if resource not in _WITHOUT_PREFIX
}

_TEXT_OR_LAST_COMMA: Final = re.compile(r'"(?:[^"\\]|\\.)*+"?|,(?=\s*[}\]])', re.DOTALL)
"""Matches a JSON string or a trailing comma."""


class RulesError(SvcmeshError):
    """A policy is invalid. The message starts with Consul's error text and identifies the rule."""


class PolicyText(Struct, frozen=True):
    """The result of parsing a policy."""

    rules: tuple[Rule, ...]
    unknown: tuple[str, ...] = ()
    """Unknown resource types. Consul accepts them silently, so existing policies may have some."""
    repeated: tuple[str, ...] = ()
    """Keys with two different values in one block. Only stored policies may have some."""


def parse_policy(text: str, *, policy: str = "") -> PolicyText:
    """Parse a policy in HCL or JSON. `policy` is its name, which is stored in each rule.

    Raises:
        RulesError: The policy is invalid.
    """
    text = text.removeprefix("\ufeff")
    repeated: list[str] = []
    fields = (_parse_json if text.lstrip().startswith("{") else _parse_hcl)(text, repeated)
    rules: list[Rule] = []
    unknown: list[str] = []
    repeated += _case_conflicts(fields)
    for given, value in fields.items():
        head = given.lower()
        if head not in _HEADS:
            unknown.append(given)
            continue
        resource, is_prefix = _HEADS[head]
        if resource in OPERATOR_SUBSETS and str(value).lower() not in ("deny", "read", "write"):
            # Earlier releases stored any value here. Failing would disable the policy's tokens.
            unknown.append(given)
            continue
        if resource in UNNAMED_RESOURCES:
            if value not in (None, ""):
                rules.append(Rule(resource, "", False, _access(value, head), policy))
            continue
        for name, body in _blocks(value, head):
            repeated += _case_conflicts(body)
            access = _access(_field(body, "policy"), head, name)
            if resource is Resource.SERVICE and (intentions := _field(body, "intentions")):
                allowed = _access(intentions, f"{head} intentions", name)
                rules.append(Rule(Resource.INTENTION, name, is_prefix, allowed, policy))
            rules.append(Rule(resource, name, is_prefix, access, policy))
    return PolicyText(tuple(rules), tuple(unknown), tuple(repeated))


def translate_rules(text: str) -> str:
    """Translate legacy (pre-1.4) Consul rules, where every name is a prefix, into a policy.

    Raises:
        RulesError: The rules cannot be parsed.
    """
    from svcmesh.lib.golang.hcl import HclError
    from svcmesh.lib.golang.hcl_layout import format_hcl

    if text.lstrip().startswith("{"):
        try:
            text = "\n".join(_as_hcl(_parse_json(text, [])))
        except RecursionError:
            raise RulesError(_TOO_DEEP) from None
    try:
        return format_hcl(text, _PREFIXED)
    except HclError as error:
        raise RulesError(f"Failed to parse rules: {error}") from None


def _as_hcl(fields: Mapping[str, object]) -> Iterator[str]:
    for head, value in fields.items():
        if isinstance(value, dict | list):
            for name, body in _blocks(value, head):
                yield f"{head} {json.dumps(name)} {{"
                yield from _as_hcl(body)
                yield "}"
        else:
            yield f"{head} = {json.dumps(value)}"


def _parse_hcl(text: str, repeated: list[str]) -> Mapping[str, object]:
    # Imported lazily, because an agent without ACLs never needs it.
    from svcmesh.lib.golang.hcl import HclError, parse_hcl

    try:
        return parse_hcl(text, repeated.append)
    except HclError as error:
        raise RulesError(f"{NOT_PARSED}: {error}") from None


def _parse_json(text: str, repeated: list[str]) -> Mapping[str, object]:
    # As in Consul, a comma may follow the last field.
    text = _TEXT_OR_LAST_COMMA.sub(lambda found: " " if found[0] == "," else found[0], text)
    try:
        fields = json.loads(text, object_pairs_hook=partial(_joined, repeated))
    except json.JSONDecodeError as error:
        problem = common_mistake(error) or f"At {error.lineno}:{error.colno}: {error.msg}"
        raise RulesError(f"{NOT_PARSED}: {problem}") from None
    except RecursionError:
        raise RulesError(_TOO_DEEP) from None
    if "\\ud" in text.lower():
        fields = replace_lone_surrogates(fields)
    assert isinstance(fields, dict)
    return fields


def _joined(repeated: list[str], pairs: list[tuple[str, object]]) -> dict[str, object]:
    """Build a JSON object, merging blocks with duplicate keys as HCL does so no deny is lost."""
    found: dict[str, object] = {}
    for key, value in pairs:
        before = found.get(key)
        if isinstance(before, dict | list) and isinstance(value, dict | list):
            found[key] = [
                *(before if isinstance(before, list) else [before]),
                *(value if isinstance(value, list) else [value]),
            ]
        else:
            if found.get(key, value) != value:
                repeated.append(key)
            found[key] = value
    return found


def _blocks(value: object, head: str) -> Iterator[tuple[str, Mapping[str, object]]]:
    """Yield the name and body of each rule block under the keyword `head`. Names may repeat."""
    for named in _objects(value, head):
        for name, bodies in named.items():
            for body in _objects(bodies, head):
                yield name, body


def _objects(value: object, head: str) -> list[Mapping[str, object]]:
    given = value if isinstance(value, list) else [value]
    objects: list[Mapping[str, object]] = [item for item in given if isinstance(item, dict)]
    if len(objects) < len(given):
        expected = f'{head} "NAME" {{ policy = "read" }}'
        raise RulesError(f"{NOT_PARSED}: {head}: expected {expected}")
    return objects


def _case_conflicts(block: Mapping[str, object]) -> Iterator[str]:
    """Yield the keys that are repeated in another case with a different value.

    Inner blocks are skipped, because all of them apply.
    """
    first: dict[str, object] = {}
    for key, value in block.items():
        if not isinstance(value, dict | list) and first.setdefault(key.lower(), value) != value:
            yield key


def _field(body: Mapping[str, object], name: str) -> object:
    """Return the last field that matches `name` case-insensitively, or None."""
    return next((body[key] for key in reversed([*body]) if key.lower() == name), None)


def _access(value: object, head: str, name: str | None = None) -> AccessLevel:
    allows_list = head.startswith(Resource.KEY.value) and not head.startswith(
        Resource.KEYRING.value
    )
    access = _ACCESS.get(value.lower()) if isinstance(value, str) else None
    if access is None or (access is AccessLevel.LIST and not allows_list):
        expected = "deny, read, list or write" if allows_list else "deny, read or write"
        given = "nothing" if value is None else json.dumps(value)
        rule = "" if name is None else f" for {json.dumps(name)}"
        raise RulesError(f"Invalid {head} policy: {given}{rule}: expected {expected}")
    return access
