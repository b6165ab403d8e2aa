"""`svcmesh keyring -rotate`: replaces a gossip pool's key without locking out any member.

There is no lock. The keys are checked before and after the new one is installed, so at most one of
two rotations continues. Otherwise, one could remove a key that the other has made primary.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from svcmesh.net.acl_filtering import AclFiltering

from ..client import Client, ForbiddenError, Json
from ..dns_names import list_datacenters
from ..errors import ApiError, CommandError
from ..output import echo
from .keygen import generate_key

PATH: Final = "/v1/operator/keyring"
CHANGES: Final = {
    "install": ("POST", "Installing new gossip encryption key..."),
    "use": ("PUT", "Changing primary gossip encryption key..."),
    "remove": ("DELETE", "Removing gossip encryption key..."),
}
"""The HTTP method and the progress message of each change."""

LEFT: Final = 3
FAILED: Final = 4
"""Serf's numbers for the status of a member."""
_TO_FINISH: Final = (
    "run -list, then -install and -use with one of the keys, and -remove with each other key"
)
_WAN_UNCHANGED: Final = "a WAN pool with its own key was not changed. For that, use -rotate -wan"


class RotationRefusedError(CommandError):
    def __init__(self, problem: str) -> None:
        super().__init__(f"Error: the key was not replaced, because {problem}")


def list_members(client: Client, *, is_wan: bool) -> list[Json]:
    """Return the members that the token may read. Only a server lists those of the WAN pool."""
    return [*client.get("/v1/agent/members", [("wan", "1")] if is_wan else [])]


def names_with(status: int, members: Sequence[Json]) -> str:
    return ", ".join(sorted(one["Name"] for one in members if one["Status"] == status))


class KeyRotation:
    """One rotation of the key of the LAN or the WAN pool."""

    def __init__(
        self, client: Client, query: Sequence[tuple[str, str]], *, is_wan: bool, is_forced: bool
    ) -> None:
        """`query` is for the changes. `is_forced` accepts members that are or may be failed."""
        self._client, self._query = client, query
        self._is_wan, self._is_forced = is_wan, is_forced

    def run(self) -> str:
        """Install a new key, use it, remove the old one, and return the new one.

        Raises:
            RotationRefusedError: The pool still has its old key.
            CommandError: The pool works, but may have both keys.
            ApiError: A request failed before any member used the new key.
        """
        ring, shares_key = self._read_ring()
        if shares_key:
            self._require_one_datacenter()
        old, new = next(iter(ring["Keys"]), ""), generate_key()
        self._check(ring, {old})
        try:
            self._change("install", new)
            ring, _ = self._read_ring()
            self._check(ring, {old, new})
        except BaseException:
            # No member uses the new key yet, and it would make the next rotation refuse.
            with suppress(ApiError):
                self._change("remove", new)
            raise
        try:
            self._change("use", new)
            skips_wan = self._change("remove", old)
        except ApiError as error:
            advice = f"The rotation is unfinished, but the pool works. To finish it, {_TO_FINISH}."
            raise CommandError(f"error: {error}\n{advice}") from error
        self._warn_of_left_members()
        if skips_wan:
            echo(f"Note: {_WAN_UNCHANGED}", err=True)
        return new

    def _warn_of_left_members(self) -> None:
        """A client agent also leaves when it is stopped for a reboot."""
        with suppress(ApiError):
            if left := names_with(LEFT, list_members(self._client, is_wan=self._is_wan)):
                echo(
                    f"Warning: members that have left need the new key to return: {left}", err=True
                )

    def _change(self, action: str, key: str) -> bool:
        """Send a change to all members, and return whether the agent has skipped the WAN pool."""
        method, message = CHANGES[action]
        echo(f"==> {message}", err=True)
        _, response = self._client.exchange(method, PATH, self._query, {"Key": key})
        return bool(response.header("X-Svcmesh-Note"))

    def _read_ring(self) -> tuple[Json, bool]:
        """Return the pool's keyring, and whether the other pool has one of its keys."""
        rings = self._client.get(PATH, [one for one in self._query if one[0] != "wan"])
        ring = next((one for one in rings if one["WAN"] == self._is_wan), None)
        if ring is None:
            raise RotationRefusedError("there is no WAN pool")
        others = (one["Keys"] for one in rings if one is not ring)
        return ring, any(ring["Keys"].keys() & keys for keys in others)

    def _require_one_datacenter(self) -> None:
        """Refuse to rotate a key that both pools use, unless no other datacenter can have it."""
        names, is_complete = list_datacenters(self._client)
        if len(names) > 1:
            raise RotationRefusedError(
                "the LAN and WAN pools share it, so all datacenters need the same new key. In each "
                "one, run -install, -use and -remove"
            )
        if not is_complete:
            raise RotationRefusedError(
                "the LAN and WAN pools share it, and the agent cannot tell yet whether there are "
                "other datacenters. Try again later"
            )
        if self._is_wan:
            raise RotationRefusedError("the LAN pool shares it. Omit -wan to rotate it in both")

    def _check(self, ring: Json, keys: set[str]) -> None:
        """Refuse to continue unless every member is alive and has exactly `keys`."""
        if ring["Keys"] != dict.fromkeys(keys, ring["NumNodes"]):
            raise RotationRefusedError(
                "another rotation is running or unfinished, or a host has just joined. If no "
                f"rotation is running, {_TO_FINISH}"
            )
        if self._is_forced:
            return
        members: list[Json] = []
        with suppress(ForbiddenError):
            members = list_members(self._client, is_wan=self._is_wan)
        if self._client.filtering is AclFiltering.REPORTED or len(members) < ring["NumNodes"]:
            raise RotationRefusedError(
                "this command cannot see whether members have failed. It needs node:read on all "
                "nodes, and with -wan a server agent. To rotate the key anyway, add -force"
            )
        if failed := names_with(FAILED, members):
            raise RotationRefusedError(
                f"these failed members would be locked out: {failed}\n"
                "Start them, remove them with `svcmesh force-leave`, or add -force."
            )
