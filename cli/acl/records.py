"""What the commands on all kinds of records share: finding one, changing it, showing it."""

from base64 import b64decode
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from cli.acl.kinds import HOLDINGS, TOKEN, Lines, RecordKind
from cli.client import READ_FLAGS, Json, client_from_flags, failing
from cli.errors import ApiError, CommandError
from cli.flags import Flag, FlagGroup
from cli.output import say
from cli.tables import FORMAT, print_json

ANONYMOUS: Final = "00000000-0000-0000-0000-000000000002"
UUID_LENGTH: Final = 36


class Records:
    """Access control on one agent, and how to show it, as the flags of a command say."""

    def __init__(self, flags: Mapping[str, object]) -> None:
        self._client = client_from_flags(flags)
        self.as_json, self._with_meta = bool(flags.get("as_json")), bool(flags.get("meta"))

    def list(self, kind: RecordKind, query: Iterable[tuple[str, str]] = ()) -> list[Json]:
        """All records of a kind.

        Raises:
            ApiError: The agent refuses.
        """
        found: list[Json] = self._client.get(f"/v1/acl/{kind.many}", query)
        return found

    def get(self, path: str) -> Json:
        """What is at a path below `/v1/acl/`.

        Raises:
            ApiError: The agent refuses.
        """
        return self._client.get(f"/v1/acl/{path}")

    def send(self, method: str, path: str, body: Mapping[str, object] | str = "") -> Json:
        """Change what is at a path below `/v1/acl/`.

        Raises:
            ApiError: The agent refuses.
        """
        return self._client.send(method, f"/v1/acl/{path}", body=body)

    def leader(self) -> str:
        """The address of the server that leads, which is no secret; empty: nobody says."""
        try:
            return str(self._client.get("/v1/status/leader"))
        except ApiError:
            return ""

    def find(self, kind: RecordKind, flags: Mapping[str, object]) -> str:
        """How the API knows the record that a command's flags `-id` or `-name` mean.

        Raises:
            CommandError: There is none, or more than one, or neither flag is given.
        """
        id_, name = (str(flags.get(one) or "") for one in ("id", "name"))
        if kind.key == "Name":
            return name
        if not id_ and not name:
            both = "either the -id or -name parameters" if "name" in flags else "the -id parameter"
            raise CommandError(f"Must specify {both}")
        return self.find_id(kind, id_, name)

    def find_id(self, kind: RecordKind, id_: str, name: str = "") -> str:
        """The id of the record whose id begins so or, without `id_`, that has a name.

        Raises:
            CommandError: There is none, or more than one.
        """
        if kind is TOKEN and id_ == "anonymous":
            return ANONYMOUS
        if len(id_) == UUID_LENGTH:
            return id_
        with failing(f"Error determining {kind.name} ID"):
            if id_:
                ids = [one[kind.key] for one in self.list(kind)]
                found = [one for one in ids if one.lower().startswith(id_.lower())]
                problem = f"No such {kind.name} ID with prefix: {id_}"
                if len(found) > 1:
                    problem = f"{id_} is how the IDs of {len(found)} of them begin"
            else:
                found = [one[kind.key] for one in self.list(kind) if one["Name"] == name]
                problem = f"No such {kind.name} with name {name}"
            if len(found) != 1:
                raise ApiError(problem)
        return str(found[0])

    def show(self, kind: RecordKind, found: Json) -> None:
        """Print a record as JSON or for people."""
        if self.as_json:
            print_json(found)
            return
        self._print(found, kind.lines(found), width=kind.width)
        if below := kind.below(found):
            say(below)

    def show_all(self, kind: RecordKind, found: Sequence[Json]) -> None:
        """Print records as JSON or for people."""
        if self.as_json:
            print_json(found)
            return
        for number, one in enumerate(found):
            if kind.title:
                say(f"{one[kind.title]}:")
                rest = [(label, value) for label, value in kind.lines(one) if label != kind.title]
                self._print(one, rest, indent=3)
                continue
            if number:
                say()
            self.show(kind, one)

    def _print(self, found: Json, lines: Lines, *, indent: int = 0, width: int = 14) -> None:
        """Print labels and values in two columns, the second from `width` on."""
        margin = " " * indent
        for label, value in [*lines, *(_meta_lines(found) if self._with_meta else ())]:
            say(f"{margin}{f'{label}:':<{width}}{value}")
        for key in HOLDINGS:
            if held := found.get(key):
                say(f"{margin}{key.replace('Identities', ' Identities')}:")
                for one in held:
                    say(f"{margin}   {_held_text(one)}")


def _meta_lines(found: Json) -> Lines:
    """The hash and the indexes."""
    if "Hash" in found:
        yield "Hash", b64decode(found["Hash"]).hex()
    yield "Create Index", str(found["CreateIndex"])
    yield "Modify Index", str(found["ModifyIndex"])


def _held_text(one: Json) -> str:
    if "ServiceName" in one:
        where = ", ".join(one.get("Datacenters") or ["all"])
        return f"{one['ServiceName']} (Datacenters: {where})"
    if "NodeName" in one:
        return f"{one['NodeName']} (Datacenter: {one['Datacenter']})"
    return f"{one['ID']} - {one['Name']}"


_META: Final = Flag("meta", kind="bool", help="Show the hash and the indexes as well.")
SHOWN: Final[Any] = FlagGroup((*READ_FLAGS, FORMAT, _META), Records)
"""The default of a command's parameter that is to be `Records` and to show some."""
CHANGED: Final[Any] = FlagGroup(READ_FLAGS, Records)
"""The same for one that shows none."""
