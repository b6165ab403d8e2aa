"""`svcmesh migrate store`: Consul's store becomes svcmesh's for all at one moment, or goes back."""

import time
from collections.abc import Sequence
from typing import Final

from cli.client import CLIENT, Client, Json, NotFoundError
from cli.errors import ApiError, CommandError, FlagError
from cli.flags import command, flag
from cli.output import say

PATH: Final = "/v1/agent/store-move"
BACK_PATH: Final = "/v1/agent/store-return"
LOST_S: Final = 15.0
"""So long nobody may say how it goes: there may be a new leader."""
AGAIN_S: Final = 0.5


@command()
def store(
    client: Client = CLIENT,
    dry_run: bool = flag(
        "Copy everything, move nothing, and say how long requests would wait.", names=["dry-run"]
    ),
    without: tuple[str, ...] = flag(
        "The host of this node is off, and nothing there writes to Consul. Can be repeated.", "node"
    ),
    skip: tuple[str, ...] = flag(
        "Leave out what is refused of this kind. Can be repeated; the refusal names the kinds.",
        "kind",
    ),
    yes: bool = flag("Continue despite the reported losses, faults or weaker security settings."),
    back: bool = flag("Have Consul's store count again."),
    force: bool = flag(
        "With -back: svcmesh's servers were lost while requests waited for the store to move to "
        "them, and you know that nothing was written there. Without: the store has gone back, and "
        "Consul's servers do not start."
    ),
) -> int:
    """Have svcmesh's servers take the place of Consul's store, or with -back give it back.

    Ask any agent that has gone over, with a token that may do everything. Whatever is missing is
    named, and nothing has happened then. Keys, sessions with their locks, access control, queries
    and nodes without an agent come along, in both directions. Requests wait for some seconds; none
    is refused.

    On the hosts of Consul's servers `svcmesh migrate host` has to wait, or `svcmesh migrate host
    -back`: it ends and starts them in time. Start none yourself, for two stores would hold one
    lock.
    """
    given = {"dry-run": dry_run, "without": without, "skip": skip, "yes": yes and back}
    if force and (other := next((name for name, value in given.items() if value), None)):
        raise FlagError(f"-force is not for -{other}{' with -back' if back else ''}")
    if force and back:
        return _force(client)
    if back and skip:
        raise FlagError("-skip is for the way there: on the way back nothing is refused")
    query = [("without", name) for name in without] + [("skip", kind) for kind in skip]
    query += [(name, "") for name, is_on in (("dry-run", dry_run), ("yes", yes)) if is_on]
    if force:
        query.append(("undo", ""))
    _follow(client, _begin(client, BACK_PATH if back or force else PATH, query))
    return 0


def _begin(client: Client, path: str, query: Sequence[tuple[str, str]] = ()) -> Json:
    try:
        return client.send("PUT", path, query)
    except NotFoundError:
        raise CommandError("That agent is Consul's: ask one that has gone over") from None
    except ApiError as error:
        raise CommandError(f"Error moving the store: {error}") from None


def _force(client: Client) -> int:
    _begin(client, f"{BACK_PATH}/force")
    say(
        "Consul's store counts again, and other agents hear of it. Where Consul's server has "
        "ended: `svcmesh migrate host -back`"
    )
    return 0


def _follow(client: Client, progress: Json) -> None:
    """Say how it goes, until it is over.

    Raises:
        CommandError: It has failed, or nobody says.
    """
    seen, heard_at = 0, time.monotonic()
    while True:
        for line in progress["Lines"]:
            say(line)
        seen += len(progress["Lines"])
        if progress["Over"]:
            break
        try:
            progress = client.get(f"{PATH}/{progress['ID']}", [("seen", str(seen))])
            heard_at = time.monotonic()
        except ApiError as error:
            if time.monotonic() - heard_at > LOST_S:
                raise CommandError(
                    f"Nobody says any more how it goes: {error}. `svcmesh migrate status` tells "
                    "which store counts"
                ) from None
            progress = {**progress, "Lines": []}
            time.sleep(AGAIN_S)
    if progress["Failure"]:
        raise CommandError(f"Error moving the store: {progress['Failure']}")
