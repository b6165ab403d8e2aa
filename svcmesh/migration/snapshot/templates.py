"""Converts templated policies (Consul 1.17 and later) to ordinary policies.

A snapshot holds only a template's ID and its name variable. The rules follow Consul's public source
code.
"""

import json
import re
from collections.abc import Mapping
from itertools import product
from typing import Final
from uuid import NAMESPACE_OID, uuid5

from svcmesh.acl.records import Policy
from svcmesh.migration.snapshot.stream import Fields

Rule = tuple[str, bool, str]
"""The resource, whether the rule applies to the template's name variable, and the access level."""

_EACH: Final = product(
    ("agent", "key", "node", "service", "session"), ("_prefix", ""), ("read", "write")
)
"""The single-rule templates, one per resource and access level, in order of ID."""
_FIRST_OF_EACH: Final = 10

RULES: Final[Mapping[int, tuple[Rule, ...]]] = {
    4: (("node", True, "write"), ("service_prefix", False, "read")),
    5: (
        ("node_prefix", False, "read"),
        ("service_prefix", False, "read"),
        ("query_prefix", False, "read"),
    ),
    6: (
        ("acl", False, "write"),
        ("agent_prefix", False, "read"),
        ("node_prefix", False, "read"),
        ("service_prefix", False, "write"),
    ),
    8: (
        ("mesh", False, "read"),
        ("node_prefix", False, "read"),
        ("service_prefix", False, "read"),
        ("service", True, "write"),
    ),
    9: (
        ("agent_prefix", False, "read"),
        ("node_prefix", False, "read"),
        ("service_prefix", False, "write"),
        ("key_prefix", False, "read"),
    ),
    **{
        number: ((resource + ending, True, access),)
        for number, (resource, ending, access) in enumerate(_EACH, _FIRST_OF_EACH)
    },
}
"""Rules by template number.

In order: node in all datacenters, DNS, Nomad server, API gateway, Nomad client, and the single-rule
templates.
"""


def policy_of(template: Fields, indexes: tuple[int, int]) -> Policy | None:
    """Return the policy equivalent to a templated policy, or None if the template is unknown."""
    number = (template.get("TemplateID") or "").rpartition("-")[2]
    rules = RULES.get(int(number)) if number.isdecimal() else None
    if rules is None:
        return None
    name = (template.get("TemplateVariables") or {}).get("Name") or ""
    datacenters = tuple(template.get("Datacenters") or ())
    text = "\n".join(
        _line(about, name if has_name else "", access) for about, has_name, access in rules
    )
    id_ = str(uuid5(NAMESPACE_OID, json.dumps([number, name, datacenters])))
    short = re.sub(r"[^\w-]+", "-", template["TemplateName"], flags=re.ASCII)
    about = f"The templated policy {template['TemplateName']}"
    about += f" for {name}" if name else ""
    return Policy(id_, f"{short}-{id_[:8]}", about, text, datacenters, *indexes)


def _line(about: str, name: str, access: str) -> str:
    if about in ("acl", "mesh"):
        return f'{about} = "{access}"'
    return f'{about} {json.dumps(name, ensure_ascii=False)} {{ policy = "{access}" }}'
