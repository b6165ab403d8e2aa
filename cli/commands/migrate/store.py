"""`svcmesh migrate store`: runs the cluster-wide store cutover, or rolls it back."""

import time
from collections.abc import Sequence
from contextlib import nullcontext
from typing import Final

from ...client import CLIENT, Client, Json, NotFoundError
from ...errors import ApiError, CommandError, FlagError
from ...flags import command, flag
from ...interruptions import may_still_complete
from ...output import echo

PATH: Final = "/v1/agent/store-move"
BACK_PATH: Final = "/v1/agent/store-return"
PROGRESS_TIMEOUT_S: Final = 15.0
"""How long progress requests may keep failing, for example during a leader election."""
RETRY_S: Final = 0.5


@command()
def store(
    client: Client = CLIENT,
    dry_run: bool = flag(
        "Copy all data without cutting over, and report how long requests would be paused.",
        names=["dry-run"],
    ),
    without: tuple[str, ...] = flag(
        "Proceed without this node. Its host must be down, so that nothing on it writes to "
        "Consul. Can be repeated.",
        "node",
    ),
    skip: tuple[str, ...] = flag(
        "Omit unsupported records of this kind. The error lists the kinds. Can be repeated.",
        "kind",
    ),
    yes: bool = flag("Continue despite the reported losses, faults or weaker security settings."),
    back: bool = flag("Roll back, making Consul's store authoritative again."),
    force: bool = flag(
        "With -back, force a return to Consul's store after the svcmesh servers were lost during "
        "the cutover. Use it only if nothing was written to them. Without -back, undo a rollback "
        "after which the Consul servers do not start."
    ),
) -> int:
    """Cut over from Consul's store to the svcmesh servers, or roll back with -back.

    Run this against any migrated agent, with a management token. If a precondition is not met, it
    is reported and nothing changes. Keys, sessions and their locks, ACLs, prepared queries and
    external nodes are preserved in both directions. Requests are paused for a few seconds. They can
    fail only on the Consul servers' hosts, whose agents are replaced.

    First start `svcmesh migrate host` (or `svcmesh migrate host -back`) on each Consul server's
    host. It waits, and stops or starts the Consul server at the right moment. Do not start a Consul
    server yourself: two active stores could grant the same lock twice.
    """
    given = {"dry-run": dry_run, "without": without, "skip": skip, "yes": yes and back}
    if force and (other := next((name for name, value in given.items() if value), None)):
        raise FlagError(f"-force cannot be combined with -{other}{' with -back' if back else ''}")
    if force and back:
        return _force(client)
    if back and skip:
        raise FlagError("-skip cannot be combined with -back: a rollback rejects no records")
    query = [("without", name) for name in without] + [("skip", kind) for kind in skip]
    query += [(name, "") for name, is_on in (("dry-run", dry_run), ("yes", yes)) if is_on]
    if force:
        query.append(("undo", ""))
    warning = (
        f"A store {'rollback' if back else 'cutover'} that has begun continues without this "
        "command. To follow it, run `svcmesh migrate status`"
    )
    with nullcontext() if dry_run else may_still_complete(warning):
        _print_progress(client, _begin(client, BACK_PATH if back or force else PATH, query))
    return 0


def _begin(client: Client, path: str, query: Sequence[tuple[str, str]] = ()) -> Json:
    try:
        return client.send("PUT", path, query)
    except NotFoundError:
        raise CommandError(
            "The agent at this address is a Consul agent: run this against a migrated agent"
        ) from None
    except ApiError as error:
        raise CommandError(f"Error moving the store: {error}") from None


def _force(client: Client) -> int:
    _begin(client, f"{BACK_PATH}/force")
    echo(
        "Consul's store is authoritative again, and the other agents are being notified. Run "
        "`svcmesh migrate host -back` on hosts whose Consul server was stopped"
    )
    return 0


def _print_progress(client: Client, progress: Json) -> None:
    """Print the progress of a cutover or rollback until it finishes.

    Raises:
        CommandError: The operation failed, or its progress is unavailable for too long.
    """
    seen, responded_at = 0, time.monotonic()
    while True:
        for line in progress["Lines"]:
            echo(line)
        seen += len(progress["Lines"])
        if progress["Over"]:
            break
        try:
            progress = client.get(f"{PATH}/{progress['ID']}", [("seen", str(seen))])
            responded_at = time.monotonic()
        except ApiError as error:
            if time.monotonic() - responded_at > PROGRESS_TIMEOUT_S:
                raise CommandError(
                    f"Cannot retrieve the progress: {error}. Run `svcmesh migrate status` to see "
                    "which store is authoritative"
                ) from None
            progress = {**progress, "Lines": []}
            time.sleep(RETRY_S)
    if progress["Failure"]:
        raise CommandError(f"Error moving the store: {progress['Failure']}")
