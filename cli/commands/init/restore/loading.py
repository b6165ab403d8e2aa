"""Loads a backup into the data directory, through an agent that no other host can reach.

Each step is repeatable, because the same management token is valid before and after the restore.
"""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from ....client import LONG_TIMEOUT_S
from ....errors import ApiError, CommandError
from ....output import echo
from ..bootstrap import bootstrap_acls, create_agent_token, require_leader, run_step
from ..host import Host, State
from ..options import LOOPBACK, Options
from ..settings import render_settings
from ..temporary_agent import temporary_agent
from .backup import Backup

_STORE_SETTINGS: Final = ("autopilot.", "connect.", "limits.catalog_")
"""The kept settings that affect what is stored. Others could block this module's requests."""


def load_backup(host: Host, options: Options, backup: Backup, state: State, lock_fd: int) -> None:
    """Restore the snapshot and the journal, and create the new server's agent token.

    Raises:
        CommandError: A step failed.
        OSError: The journal cannot be written.
    """
    settings, secret = _isolated_settings(host, options, backup), state.acl_secret
    journal = backup.journal
    echo(f"Restoring {options.restore}")
    with temporary_agent(settings, user=host.agent_user, lock_fd=lock_fd) as agent:
        step = partial(run_step, agent, advice="Try again.")
        step("the new server", require_leader, token="")
        step("the ACL system", lambda client: bootstrap_acls(agent, client, secret), token=secret)
        with _loading(options.restore), open(options.restore, "rb") as file:
            agent.client(secret).upload("/v1/snapshot", file)
        if journal and not journal.is_current:
            echo(f"Importing {options.records}")
            with _loading(options.records):
                agent.client(secret).exchange(
                    "PUT", "/v1/catalog/import", body=journal.content, timeout_s=LONG_TIMEOUT_S
                )
        step("the agent token", lambda client: create_agent_token(client, state), token=secret)
    if journal and journal.is_current:
        echo(f"Installing {options.records}")
        host.replace_journal(journal.content)


def _isolated_settings(host: Host, options: Options, backup: Backup) -> str:
    overrides = backup.lost.given_settings(_STORE_SETTINGS)
    # The server's own ports are known to be free only on its own address.
    with socket.create_server((LOOPBACK, 0)) as rpc, socket.create_server((LOOPBACK, 0)) as lan:
        overrides["ports.server"] = rpc.getsockname()[1]
        overrides["ports.serf_lan"] = lan.getsockname()[1]
    overrides["ports.serf_wan"] = -1
    identity, grant = backup.identity, backup.lost.grant
    return render_settings(
        host, options.on_loopback, identity, grant, agent_token="", overrides=overrides
    )


@contextmanager
def _loading(path: str) -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        raise CommandError(f"Cannot load {path}: {error}\nFix the cause and try again.") from None
