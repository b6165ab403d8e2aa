"""Rewrites the query strings of requests that are forwarded to Consul."""

from urllib.parse import quote, unquote

from svcmesh.net.http.messages import split_query


def without(target: str, *names: str) -> str:
    """Return `target` (path and query) without the query parameters in `names`."""
    path, mark, query = target.partition("?")
    parts = [part for part in split_query(query) if unquote(part.partition("=")[0]) not in names]
    return path + mark + "&".join(parts) if any(parts) else path


def with_flag(target: str, name: str) -> str:
    """Return `target` (path and query) with the valueless parameter `name` appended."""
    return f"{target}{'&' if '?' in target else '?'}{name}"


def near_node(target: str, node_name: str) -> str:
    """Return `target` (path and query) with `near=_agent` replaced by `near=<node_name>`."""
    if "_agent" not in target:
        return target
    path, mark, query = target.partition("?")
    parts = [
        f"near={quote(node_name, safe='')}" if unquote(part) == "near=_agent" else part
        for part in split_query(query)
    ]
    return path + mark + "&".join(parts)
