"""Path and query of requests, changed where Consul's server would take itself for this agent."""

import re
from typing import Final
from urllib.parse import quote, unquote

_SEPARATOR: Final = re.compile("[&;]")


def without(target: str, *names: str) -> str:
    """Path and query without some parameters."""
    path, mark, query = target.partition("?")
    parts = [one for one in _SEPARATOR.split(query) if unquote(one.partition("=")[0]) not in names]
    return path + mark + "&".join(parts) if any(parts) else path


def with_flag(target: str, name: str) -> str:
    """Path and query with one more parameter, which has no value."""
    return f"{target}{'&' if '?' in target else '?'}{name}"


def near_node(target: str, node_name: str) -> str:
    """Path and query with this node where they say `near=_agent`."""
    if "_agent" not in target:
        return target
    path, mark, query = target.partition("?")
    parts = [
        f"near={quote(node_name, safe='')}" if unquote(one) == "near=_agent" else one
        for one in _SEPARATOR.split(query)
    ]
    return path + mark + "&".join(parts)
