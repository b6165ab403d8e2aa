"""API access and output formatting shared by all `svcmesh acl` record commands."""

import re
import textwrap
from base64 import b64decode
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from svcmesh.lib.golang.urls import path_segment

from ...client import READ_FLAGS, Json, client_from_flags, failing
from ...errors import ApiError, CommandError
from ...flag_type import Flag
from ...flags import FlagGroup
from ...output import echo, echo_lines
from ...tables import FORMAT, print_json
from .kinds import GRANT_FIELDS, POLICY, ROLE, TOKEN, Lines, RecordKind

ANONYMOUS: Final = "00000000-0000-0000-0000-000000000002"
BUILT_IN_POLICIES: Final = {
    "global-management": "00000000-0000-0000-0000-000000000001",
    "builtin/global-read-only": "00000000-0000-0000-0000-000000000002",
}
"""IDs by name. As in Consul, these names are also accepted in place of an ID."""
UUID_LENGTH: Final = 36


class Records:
    """Reads, writes and prints ACL records, configured by a command's flags."""

    def __init__(self, flags: Mapping[str, object]) -> None:
        self._client = client_from_flags(flags)
        self.as_json, self.with_meta = bool(flags.get("as_json")), bool(flags.get("meta"))

    def list(self, kind: RecordKind, query: Iterable[tuple[str, str]] = ()) -> list[Json]:
        """Return all records of a kind.

        Raises:
            ApiError: The request failed.
        """
        found: list[Json] = self._client.get(f"/v1/acl/{kind.plural}", query)
        return found

    def get(self, path: str, query: Iterable[tuple[str, str]] = ()) -> Json:
        """Return the response to a GET request for `path` under `/v1/acl/`.

        Raises:
            ApiError: The request failed.
        """
        return self._client.get(_url_path(path), query)

    def send(self, method: str, path: str, body: Mapping[str, object] | str = "") -> Json:
        """Send a write request to `path` under `/v1/acl/`, and return the response.

        Raises:
            ApiError: The request failed.
        """
        return self._client.send(method, _url_path(path), body=body)

    def replication_source(self) -> str:
        """Return the primary datacenter if this is a secondary one, or "". This needs no token."""
        try:
            return str(self._client.get("/v1/acl/replication")["SourceDatacenter"])
        except ApiError:
            return ""

    def leader(self) -> str:
        """Return the leader's address, or "" if it is unknown. This needs no token."""
        try:
            return str(self._client.get("/v1/status/leader"))
        except ApiError:
            return ""

    def find(self, kind: RecordKind, flags: Mapping[str, object]) -> str:
        """Return the ID of the record that `-id`, `-accessor-id` or `-name` selects.

        For auth methods, which have no ID, return `-name` without checking it.

        Raises:
            CommandError: No flag is set, the flags conflict, or the lookup by `find_id` fails.
        """
        id_, name = (str(flags.get(key) or "") for key in ("id", "name"))
        if accessor := str(flags.get("accessor_id") or ""):
            if id_ not in ("", accessor):
                raise CommandError("Cannot combine -accessor-id and -id")
            id_ = accessor
        if kind.key == "Name":
            return name
        if not id_ and not name:
            both = "either the -id or -name parameters" if "name" in flags else "the -id parameter"
            both = "the -accessor-id parameter" if kind is TOKEN else both
            raise CommandError(f"Must specify {both}")
        return self.find_id(kind, id_, name)

    def find_id(self, kind: RecordKind, id_: str, name: str = "") -> str:
        """Return the full ID of the record with the ID prefix `id_`, or else with `name`.

        A full-length ID is returned without a lookup. For a token, `id_` can be `anonymous`.

        Raises:
            CommandError: The lookup fails, or does not match exactly one record.
        """
        if kind is TOKEN and id_ == "anonymous":
            return ANONYMOUS
        if kind is POLICY and id_ in BUILT_IN_POLICIES:
            return BUILT_IN_POLICIES[id_]
        if kind is POLICY and not id_ and name == "builtin/global-read-only":
            return BUILT_IN_POLICIES[name]  # It is not listed while it is unused.
        if len(id_) == UUID_LENGTH:
            return id_
        with failing(f"Error determining {kind.name} ID"):
            if id_:
                ids = [candidate[kind.key] for candidate in self.list(kind)]
                found = [full_id for full_id in ids if full_id.lower().startswith(id_.lower())]
                problem = f"No such {kind.name} ID with prefix: {id_}"
                if len(found) > 1:
                    problem = f"ID prefix {id_} is ambiguous: it has {len(found)} matches"
            else:
                found = [r[kind.key] for r in self.list(kind) if r["Name"].lower() == name.lower()]
                problem = f"No such {kind.name} with name {name}"
            if len(found) != 1:
                raise ApiError(problem)
        return str(found[0])

    def show(self, kind: RecordKind, found: Json) -> None:
        """Print a record in the format selected by `-format`."""
        if self.as_json:
            print_json(found)
            return
        self._print(found, kind.lines(found), width=kind.width)
        if below := kind.below(found):
            echo(below)

    def show_expanded(self, token: Json) -> None:
        """Print a token that was read with `?expanded`, followed by its roles and all rules.

        Raises:
            CommandError: The server ignored the parameter.
        """
        if "AgentACLDefaultPolicy" not in token:
            raise CommandError("-expanded is not supported by these servers: upgrade them")
        self.show(TOKEN, token)
        if self.as_json:
            return
        for kind, key in ((ROLE, "ExpandedRoles"), (POLICY, "ExpandedPolicies")):
            for record in token.get(key) or ():
                echo(f"\n=== {kind.name.capitalize()} {record['Name']} ===")
                self.show(kind, record)
        echo("\n=== Agent configuration ===")
        echo(f"Resolved By Agent: {token['ResolvedByAgent']}")
        echo(f"Default Policy: {token['AgentACLDefaultPolicy']}")
        echo(f"Down Policy: {token['AgentACLDownPolicy']}")

    def show_all(self, kind: RecordKind, found: Sequence[Json]) -> None:
        """Print a list of records in the format selected by `-format`."""
        if self.as_json:
            print_json(found)
            return
        for number, record in enumerate(found):
            if kind.title:
                echo_lines(f"{record[kind.title]}:")
                rest = [
                    (label, value) for label, value in kind.lines(record) if label != kind.title
                ]
                self._print(record, rest, indent=3)
                continue
            if number:
                echo()
            self.show(kind, record)

    def _print(self, found: Json, lines: Lines, *, indent: int = 0, width: int = 14) -> None:
        """Print labels padded to `width` with their values, then any links and identities."""
        margin = " " * indent
        for label, value in [*lines, *(_meta_lines(found) if self.with_meta else ())]:
            echo(f"{margin}{f'{label}:':<{width}}{value}")
        for key in GRANT_FIELDS:
            if grants := found.get(key):
                echo(f"{margin}{re.sub(r'(?<=[a-z])(?=[A-Z])', ' ', key)}:")
                for grant in grants:
                    echo(textwrap.indent(_describe_grant(grant), f"{margin}   "))


def _meta_lines(found: Json) -> Lines:
    """Yield the output lines added by `-meta`: the hash and the Raft indexes."""
    if "Hash" in found:
        yield "Hash", b64decode(found["Hash"]).hex()
    yield "Create Index", str(found["CreateIndex"])
    yield "Modify Index", str(found["ModifyIndex"])


def _describe_grant(grant: Json) -> str:
    where = ", ".join(grant.get("Datacenters") or ["all"])
    if "TemplateName" in grant:
        variables = (grant.get("TemplateVariables") or {}).items()
        lines = [f"{name.capitalize()}: {value}" for name, value in variables]
        return "\n   ".join([grant["TemplateName"], *lines, f"Datacenters: {where}"])
    if "ServiceName" in grant:
        return f"{grant['ServiceName']} (Datacenters: {where})"
    if "NodeName" in grant:
        return f"{grant['NodeName']} (Datacenter: {grant['Datacenter']})"
    return f"{grant['ID']} - {grant['Name']}"


_META: Final = Flag("meta", kind="bool", help="Also show the hash and the Raft indexes.")
RECORDS_WITH_OUTPUT: Final[Any] = FlagGroup((*READ_FLAGS, FORMAT, _META), Records)
"""Parameter default that gives a command a `Records`, with the `-format` and `-meta` flags."""
RECORDS_WITH_FORMAT: Final[Any] = FlagGroup((*READ_FLAGS, FORMAT), Records)
"""The same without `-meta`, for a command that prints something other than records."""
RECORDS: Final[Any] = FlagGroup(READ_FLAGS, Records)
"""Parameter default that gives a `Records` to a command that prints no records."""


def _url_path(path: str) -> str:
    return "/v1/acl/" + "/".join(map(path_segment, path.split("/")))
