"""The entry point of the container image, which follows the conventions of the Consul image."""

import grp
import os
import pwd
import shutil
import signal
import stat
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

import click
from msgspec import Struct

from svcmesh.config.interfaces import host_addresses
from svcmesh.lib.golang.formats import os_reason
from svcmesh.lib.startup_signals import STOP_SIGNALS, exit_on_stop_signals

from ..errors import CommandError
from ..main import RELOADING_COMMANDS
from ..output import echo
from ..root import ROOT, UNSUPPORTED_COMMANDS
from .data_dirs import find_data_dir
from .environment import restore_environment
from .local_config import LOCAL_CONFIG_LINK, is_written, open_local_config, write_local_config
from .ownership import User, change_owner, open_trusted
from .privileges import become

USER: Final = "consul"
PROGRAMS: Final = Path("/usr/local/bin")
PROGRAM_NAMES: Final = ("consul", "svcmesh")


class Plan(Struct, frozen=True):
    """The command line to execute."""

    command: list[str]
    is_svcmesh: bool = True
    data_dir: Path | None = None
    """The directory that the command's agent writes to, if there is one."""


def plan_command(args: Sequence[str], environ: Mapping[str, str]) -> Plan:
    """Return what to execute for the container's command `args`.

    Raises:
        CommandError: A variable names an interface that has no IPv4 address.
    """
    first, *rest = args or ["-help"]
    if first == "agent":
        return _plan_agent(rest, environ)
    if Path(first).name in PROGRAM_NAMES:
        if rest[:1] != ["agent"]:
            return Plan([first, *rest])
        flags = [*_local_config_flags(environ), *rest[1:]]
        return Plan([first, "agent", *flags], data_dir=find_data_dir(flags, default=None))
    # Commands such as `find` and `watch` are also the names of programs.
    is_command = first in ROOT.entries or first in UNSUPPORTED_COMMANDS
    if not is_command and ("/" in first or shutil.which(first)):
        return Plan([first, *rest], is_svcmesh=False)
    return Plan([str(PROGRAMS / "svcmesh"), first, *rest])


def _plan_agent(given: Sequence[str], environ: Mapping[str, str]) -> Plan:
    config_dir = _config_dir(environ)
    has_file = is_written(os.fsencode(environ.get("CONSUL_LOCAL_CONFIG", "")), config_dir)
    flags = [
        f"-config-dir={config_dir}",
        *([] if has_file else _local_config_flags(environ)),
        *_interface_flags(environ),
        *given,
    ]
    default = _default_data_dir(environ)
    data_dir = find_data_dir(flags, default=default)
    if data_dir is default:
        flags.insert(0, f"-data-dir={default}")
    return Plan([str(PROGRAMS / "consul"), "agent", *flags], data_dir=data_dir)


def _local_config_flags(environ: Mapping[str, str]) -> list[str]:
    return [f"-config-file={LOCAL_CONFIG_LINK}"] if environ.get("CONSUL_LOCAL_CONFIG") else []


def _interface_flags(environ: Mapping[str, str]) -> Iterator[str]:
    for flag in ("bind", "client"):
        variable = f"CONSUL_{flag.upper()}_INTERFACE"
        if given := environ.get(f"CONSUL_{flag.upper()}", "").strip():
            # Consul's image expects whole flags here. Accept an address too.
            yield from given.split() if given.startswith("-") else [f"-{flag}={given}"]
        elif name := environ.get(variable):
            ipv4 = [address for address in host_addresses() if address.ip.version == 4]
            found = [address.ip for address in ipv4 if name in (address.name, address.label)]
            if not found:
                names = ", ".join(dict.fromkeys(address.name for address in ipv4))
                raise CommandError(
                    f"{variable}: {name} is not an interface with an IPv4 address. "
                    f"These are: {names}"
                )
            yield f"-{flag}={found[0]}"


def agent_user(environ: Mapping[str, str]) -> User:
    """Return the user to run svcmesh as. `CONSUL_UID` and `CONSUL_GID` are numbers or names."""
    uid, gid = environ.get("CONSUL_UID") or USER, environ.get("CONSUL_GID") or USER
    with suppress(KeyError):
        user = User(
            int(uid) if uid.isdecimal() else pwd.getpwnam(uid).pw_uid,
            int(gid) if gid.isdecimal() else grp.getgrnam(gid).gr_gid,
        )
        if max(user) < 2**31:
            return user
    raise CommandError(
        f"CONSUL_UID and CONSUL_GID: expected IDs, or an existing user and group, got {uid}:{gid}"
    )


def _config_dir(environ: Mapping[str, str]) -> Path:
    return Path(environ.get("CONSUL_CONFIG_DIR") or "/consul/config")


def _default_data_dir(environ: Mapping[str, str]) -> Path:
    return Path(environ.get("CONSUL_DATA_DIR") or "/consul/data")


def directory_to_give(plan: Plan, environ: Mapping[str, str], user: User) -> Path | None:
    """Return the data directory that root may give to `user`, if there is one.

    The user can write configuration files, and must not be able to choose what it gets.
    """
    if plan.data_dir is None:
        return None
    trusted = find_data_dir(plan.command[2:], default=_default_data_dir(environ), distrusted=user)
    return trusted if trusted and plan.data_dir.is_relative_to(trusted) else None


def _give_directories(plan: Plan, user: User) -> None:
    # A mounted directory that the user can read keeps its owner. The agent reports any failure.
    with suppress(OSError), open_trusted(_config_dir(os.environ), user) as fd:
        readable = stat.S_IROTH | stat.S_IXOTH
        if os.fstat(fd).st_mode & readable != readable:
            os.fchown(fd, user.uid, -1)
    if data_dir := directory_to_give(plan, os.environ, user):
        try:
            change_owner(data_dir, user)
        except OSError as error:
            # The directory may be writable anyway, as on NFS. If not, the agent reports it.
            echo(f"Cannot make {USER} the owner of {data_dir}: {error.strerror}", err=True)
    elif plan.data_dir is not None:
        echo(
            f"{plan.data_dir} keeps its owner, because the user {USER} could have written the file "
            "that sets data_dir. If the agent cannot write there, set CONSUL_DATA_DIR to it.",
            err=True,
        )


def _drop_privileges(plan: Plan) -> None:
    user = agent_user(os.environ)
    _give_directories(plan, user)
    try:
        become(user, binds_privileged_ports="CONSUL_ALLOW_PRIVILEGED_PORTS" in os.environ)
    except OSError as error:
        raise CommandError(
            f"Cannot become the user {USER}: {os_reason(error)}. Start the container as that "
            "user, or set CONSUL_DISABLE_PERM_MGMT to run as root."
        ) from None
    os.environ["HOME"] = pwd.getpwnam(USER).pw_dir


def _prepare_signals(plan: Plan) -> None:
    """Set which signals the command starts with as ignored or blocked, which survives `exec`."""
    # Python ignores the first two, and docker-entrypoint.sh the third.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    if not (plan.is_svcmesh and any(name in RELOADING_COMMANDS for name in plan.command[1:2])):
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
    if plan.is_svcmesh and os.getpid() == 1:
        signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)


def _run(args: Sequence[str]) -> NoReturn:
    if local_config := os.environb.get(b"CONSUL_LOCAL_CONFIG"):
        open_local_config(local_config)
    plan = plan_command(args, os.environ)
    if local_config and not plan.is_svcmesh:
        try:
            write_local_config(local_config, _config_dir(os.environ), agent_user(os.environ))
        except OSError as error:
            echo(
                f"Cannot write CONSUL_LOCAL_CONFIG to {_config_dir(os.environ)}: {error.strerror}. "
                "It applies only to an agent that is started with docker-entrypoint.sh.",
                err=True,
            )
    if plan.is_svcmesh and os.geteuid() == 0 and "CONSUL_DISABLE_PERM_MGMT" not in os.environ:
        _drop_privileges(plan)
    _prepare_signals(plan)
    try:
        os.execvp(plan.command[0], plan.command)  # noqa: S606 -- the container's command
    except OSError as error:
        status = 127 if isinstance(error, FileNotFoundError) else 126
        raise CommandError(f"{plan.command[0]}: {os_reason(error)}", status=status) from None


if __name__ == "__main__":
    exit_on_stop_signals()
    restore_environment()
    try:
        # `agent -help` prints its text and exits while its flags are parsed.
        with suppress(click.exceptions.Exit):
            _run(sys.argv[1:])
    except CommandError as failure:
        echo(failure.text, err=True)
        sys.exit(failure.status)
