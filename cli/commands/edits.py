"""Formats the old and new values of a change, and the token that made it."""

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from ..client import Client, Json
from ..errors import ApiError

_ANONYMOUS: Final = "00000000-0000-0000-0000-000000000002"
_SETTING_LISTS: Final = ("routing policy", "prepared query")
"""The starts of the labels whose values are comma-separated settings."""


def describe_edit(label: str, old: str, new: str) -> str:
    """Format one changed value, such as `port 8111 → 8011`."""
    return f"{label} {old or 'none'} → {new or 'none'}"


def describe_edits(edits: Iterable[dict[str, Json]]) -> str:
    """Format several values, such as `port 8111 → 8011 and version 2.3.0 → 2.3.1`."""
    texts = [
        (_describe_policy_edit if edit["What"].startswith(_SETTING_LISTS) else describe_edit)(
            edit["What"], edit["From"], edit["To"]
        )
        for edit in edits
    ]
    return " and ".join(filter(None, (", ".join(texts[:-1]), *texts[-1:])))


def _describe_policy_edit(label: str, old: str, new: str) -> str:
    """Format a change to a routing policy or prepared query without the settings that stayed."""
    if not (old and new):
        return describe_edit(label, old, new)
    before, after = old.split(", "), new.split(", ")
    # A setting that moved has changed too, because the order of failovers matters.
    kept = [one for one in before if one in after], [one for one in after if one in before]
    same = {one for one, other in zip(*kept, strict=False) if one == other}
    removed, added = (", ".join(one for one in each if one not in same) for each in (before, after))
    if removed and added:
        return describe_edit(label, removed, added)
    if not (removed or added):
        return f"{label} changed"
    return f"{label} adds {added}" if added else f"{label} drops {removed}"


def author_names(client: Client, accessors: Iterable[str]) -> dict[str, str]:
    """Return the descriptions of all ACL tokens by accessor ID, to name the authors of changes.

    The result is empty if the caller cannot list tokens, or `accessors` has no token to look up.
    """
    wanted = set(accessors) - {"", _ANONYMOUS}
    if wanted:
        with suppress(ApiError):
            # Check the permission first, because a denial would be recorded against the token.
            permission = {"Resource": "acl", "Access": "read"}
            (answer,) = client.send(
                "POST", "/v1/internal/acl/authorize", body=json.dumps([permission])
            )
            tokens = client.get("/v1/acl/tokens", [("stale", "")]) if answer["Allow"] else []
            return {token["AccessorID"]: token["Description"] for token in tokens}
    return {}


def by_author(accessor: str, names: Mapping[str, str]) -> str:
    """Return a suffix such as `, by CI deploys`, or "" if ACLs are disabled."""
    if accessor == _ANONYMOUS:
        return ", without a token"
    return accessor and f", by {names.get(accessor) or f'token {accessor[:8]}'}"
