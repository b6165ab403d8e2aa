"""Entry point of `svcmesh`: dispatches to a command and returns its exit code."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from svcmesh.lib.loop.gc_tuning import freezing_new_objects

from .errors import CommandError
from .installation import require_one_release
from .pidfd import pidfd_open

INTERRUPTED_STATUS: Final = 130

AUTOCOMPLETE_FLAGS: Final = (
    "-autocomplete-install",
    "--autocomplete-install",
    "-autocomplete-uninstall",
    "--autocomplete-uninstall",
)

RELOADING_COMMANDS: Final = ("agent", "template")
"""The commands that reload on SIGHUP."""


def _handle_early_signals(args: Sequence[str]) -> None:
    reloads = bool(args) and args[0] in RELOADING_COMMANDS and sys.platform != "win32"
    if reloads or os.getpid() == 1:
        # Lazy import: short commands do not need it.
        from svcmesh.lib.startup_signals import (
            defer_sighup,
            exit_on_stop_signals,
            ignore_unused_signals,
        )

        exit_on_stop_signals()
        if reloads:
            defer_sighup()
            if args[0] == "agent":
                ignore_unused_signals()


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command line and return its exit status."""
    try:
        return _run(argv)
    except KeyboardInterrupt:
        # click handles this only while a command runs, and not while its own modules load.
        return INTERRUPTED_STATUS


def _run(argv: Sequence[str] | None) -> int:
    if argv is None:
        _handle_early_signals(sys.argv[1:])
        if sys.platform == "linux":
            vars(os).setdefault("pidfd_open", pidfd_open)
    # Collecting garbage during these imports and again at exit would add 7% to a short command.
    with freezing_new_objects():
        import click

        from .output import echo
        from .root import ROOT

    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:
            # The parent process closed this stream.
            setattr(sys, name, os.fdopen(os.open(os.devnull, os.O_WRONLY), "w"))
    args = list(sys.argv[1:] if argv is None else argv)
    if "COMP_LINE" in os.environ:
        # The shell is requesting completions.
        from .completion import print_completions

        print_completions(ROOT, os.environ)
        return 0
    if args and args[0] in {"-v", "-version", "--version"}:
        args = ["version"]
    try:
        require_one_release(Path(__file__).parents[1])
        command: click.Command = ROOT
        name = "svcmesh"
        if args and args[0] in AUTOCOMPLETE_FLAGS:
            from .completion import autocomplete_install, autocomplete_uninstall

            name += f" {args.pop(0)}"
            command = autocomplete_uninstall if "uninstall" in name else autocomplete_install
        status = command.main(args, prog_name=name, standalone_mode=False)
        sys.stdout.flush()
    except CommandError as error:
        echo(error.text, err=True)
        return error.status
    except click.exceptions.Abort:
        return INTERRUPTED_STATUS
    except OSError as error:
        if not isinstance(error, BrokenPipeError):  # a closed pipe needs no message
            echo(f"Error: {error}", err=True)
        # Discard any output that would be flushed at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1
    return status if isinstance(status, int) else 0
