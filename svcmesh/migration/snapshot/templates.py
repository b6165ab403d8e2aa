"""Converts Consul's undocumented single-rule templated policies to ordinary policies.

A snapshot holds a template's ID, name and variable, but not its rules. They follow one version of
Consul's public source code. Other versions may assign the IDs differently, so the name must agree.
"""

import json
import re
from collections.abc import Mapping
from itertools import product
from typing import Final
from uuid import NAMESPACE_OID, uuid5

from svcmesh.acl.records import Policy
from svcmesh.migration.snapshot.stream import Fields

_EACH: Final = product(
    ("agent", "key", "node", "service", "session"), ("_prefix", ""), ("read", "write")
)
_FIRST_NUMBER: Final = 10
RULES: Final[Mapping[int, tuple[str, str]]] = {
    number: (resource + ending, access)
    for number, (resource, ending, access) in enumerate(_EACH, _FIRST_NUMBER)
}
"""The keyword and access level of each template's only rule, by the last digits of its ID."""


def variable_of(variables: Fields | None) -> str:
    """Return a template's variable. Snapshots spell it `Name`, and the API spells it `name`."""
    variables = variables or {}
    return str(variables.get("Name") or variables.get("name") or "")


def policy_of(template: Fields, indexes: tuple[int, int]) -> Policy | None:
    """Return the policy equivalent to a templated policy, or None if the template is unknown."""
    number = (template.get("TemplateID") or "").rpartition("-")[2]
    if not number.isdecimal() or int(number) not in RULES:
        return None
    keyword, access = RULES[int(number)]
    # Only the words of these names are known, not their order or the separator.
    words = re.findall(r"[a-z0-9]+", template["TemplateName"].removeprefix("builtin/").lower())
    if sorted(words) != sorted([*keyword.split("_"), access]):
        return None
    name = variable_of(template.get("TemplateVariables"))
    datacenters = tuple(template.get("Datacenters") or ())
    text = f'{keyword} {json.dumps(name, ensure_ascii=False)} {{ policy = "{access}" }}'
    id_ = str(uuid5(NAMESPACE_OID, json.dumps([number, name, datacenters])))
    short = re.sub(r"[^\w-]+", "-", template["TemplateName"], flags=re.ASCII)
    about = f"The templated policy {template['TemplateName']}"
    about += f" for {name}" if name else ""
    return Policy(id_, f"{short}-{id_[:8]}", about, text, datacenters, *indexes)
