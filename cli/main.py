"""Entry point of `svcmesh`: finds the command, turns its result or failure into an exit status."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from cli.errors import CommandError
from cli.groups import Lazy, LazyGroup
from cli.output import say

UNKNOWN_COMMAND_STATUS: Final = 127
INTERRUPTED_STATUS: Final = 130

AUTOCOMPLETE_FLAGS: Final = (
    "-autocomplete-install",
    "--autocomplete-install",
    "-autocomplete-uninstall",
    "--autocomplete-uninstall",
)

COMMANDS: Final = {
    "acl": Lazy("cli.acl", "acl", "Look after tokens, and what they may do"),
    "agent": Lazy("cli.agent", "agent", "Run an agent"),
    "catalog": Lazy("cli.catalog", "catalog", "List nodes, services and data centers"),
    "changes": Lazy("cli.changes", "changes", "Show what is different since yesterday"),
    "config": Lazy("cli.config", "config", "Look after settings that many proxies share"),
    "connect": Lazy("cli.connect", "connect", "Look after the service mesh"),
    "consistency": Lazy(
        "cli.consistency", "consistency", "Show whether the agents agree on the catalog"
    ),
    "debug": Lazy("cli.debug", "debug", "Record a debugging archive for operators"),
    "doctor": Lazy("cli.doctor", "doctor", "List what is wrong in the cluster"),
    "event": Lazy("cli.event", "event", "Send a user event"),
    "find": Lazy("cli.find", "find", "Find anything by what is known of it"),
    "force-leave": Lazy("cli.join_leave", "force_leave", "Have a failed member listed as left"),
    "info": Lazy("cli.info", "info", "Print debugging information for operators"),
    "intention": Lazy("cli.intention", "intention", "Say which services may call which"),
    "join": Lazy("cli.join_leave", "join", "Tell an agent to join a cluster"),
    "keygen": Lazy("cli.keygen", "keygen", "Make a gossip encryption key"),
    "keyring": Lazy("cli.keyring", "keyring", "Show and change the gossip encryption keys"),
    "kv": Lazy("cli.kv", "kv", "Read and write keys"),
    "leave": Lazy("cli.join_leave", "leave", "Tell an agent to leave the cluster and end"),
    "lock": Lazy("cli.lock", "lock", "Run a program while holding a lock"),
    "login": Lazy("cli.login", "login", "Trade a JWT for a token"),
    "logout": Lazy("cli.login", "logout", "End a token that a login has made"),
    "maint": Lazy("cli.maint", "maint", "Put a node or service into maintenance"),
    "members": Lazy("cli.members", "members", "List the members of the cluster"),
    "migrate": Lazy(
        "cli.migrate", "migrate", "Make a running cluster of Consul's one of svcmesh's"
    ),
    "monitor": Lazy("cli.monitor", "monitor", "Show the log of a running agent"),
    "operator": Lazy("cli.operator", "operator", "Look after the servers of the consistent store"),
    "reload": Lazy("cli.reload", "reload", "Tell an agent to read its configuration again"),
    "resolve": Lazy("cli.resolve", "resolve", "Show what an agent answers over DNS, and why"),
    "rtt": Lazy("cli.rtt", "rtt", "Estimate the round trip between two nodes"),
    "services": Lazy("cli.services", "services", "Register and deregister services"),
    "session": Lazy("cli.session", "session", "Begin, keep and end sessions"),
    "simulate": Lazy("cli.simulate", "simulate", "Simulate a cluster under faults"),
    "snapshot": Lazy("cli.snapshot", "snapshot", "Save, restore and inspect the consistent store"),
    "template": Lazy("cli.template", "template", "Keep files that are made from discovery"),
    "tls": Lazy("cli.tls", "tls", "Make certificate authorities and certificates"),
    "validate": Lazy("cli.validate", "validate", "Check configuration files"),
    "version": Lazy("cli.version", "version", "Print the version"),
    "why": Lazy("cli.why", "why", "Show why a node or a service has the state it has"),
    "watch": Lazy("cli.watch", "watch", "Print something, or run a program when it changes"),
}

UNBUILT: Final = {
    "exec": "svcmesh runs no commands on other hosts. Have them wait for an event, with "
    "`svcmesh watch -type=event -name=NAME COMMAND`, and send it with `svcmesh event -name=NAME`.",
}
"""Consul's commands that are not built, and what to do instead."""

ROOT: Final = LazyGroup(
    "svcmesh",
    COMMANDS,
    unbuilt=UNBUILT,
    purpose="Service discovery by gossip.",
    no_command_status=UNKNOWN_COMMAND_STATUS,
)


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command line and return its exit status."""
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:
            # Whoever started us has closed it.
            setattr(sys, name, os.fdopen(os.open(os.devnull, os.O_WRONLY), "w"))
    args = list(sys.argv[1:] if argv is None else argv)
    if "COMP_LINE" in os.environ:
        # A shell that asks how the line may go on.
        from cli.completion import print_completions

        print_completions(ROOT, os.environ)
        return 0
    if args and args[0] in {"-v", "-version", "--version"}:
        args = ["version"]
    try:
        if args and args[0] in AUTOCOMPLETE_FLAGS:
            from cli.completion import install, uninstall

            (uninstall if "uninstall" in args[0] else install)(Path.home())
            return 0
        status = ROOT.main(args, prog_name="svcmesh", standalone_mode=False)
        sys.stdout.flush()
    except CommandError as error:
        say(error.text, err=True)
        return error.status
    except click.exceptions.Abort:
        return INTERRUPTED_STATUS
    except OSError as error:
        if not isinstance(error, BrokenPipeError):  # else whoever read our output has gone
            say(f"Error: {error}", err=True)
        # What is left to flush at exit goes nowhere.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1
    return status if isinstance(status, int) else 0
