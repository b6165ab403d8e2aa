"""`svcmesh template`."""

import asyncio
import logging
from pathlib import Path

from cli.client import ACCESS
from cli.errors import CommandError, FlagError
from cli.flags import command, flag
from cli.subprocesses import ENDING_SIGNALS
from svcmesh.errors import SvcmeshError
from svcmesh.net.api_connection import ApiConnection

INSTALL = "Templates need Jinja2: pip install Jinja2"


@command()
def template(
    access: ApiConnection = ACCESS,
    template: tuple[str, ...] = flag(
        "Template to read, file to write, and command for the shell to run when the file has "
        "changed. Can be repeated.",
        "in:out[:command]",
    ),
    once: bool = flag("Write the files once and end."),
    wait: float = flag(
        "Time to wait for more changes after one.",
        default="200ms",
    ),
    check: str | None = flag(
        "Command that must accept a new file, %s in it, before that replaces the old one.",
        "command",
    ),
    haproxy: str | None = flag(
        "Admin socket of a running HAProxy. When only its servers have changed, they are changed "
        "there, and the command is not run.",
        "socket",
    ),
) -> int | None:
    """Write files from templates, and again whenever services or keys change.

    Templates are in Jinja2, with functions such as service("web") and key("config/web"). While the
    agent does not answer, files stay as they are.
    """
    if not template:
        raise FlagError("At least one -template must be specified")
    try:
        import jinja2  # noqa: F401  # only to say what to install
    except ModuleNotFoundError:
        raise CommandError(INSTALL) from None
    logging.basicConfig(format="%(asctime)s [%(levelname)s] %(message)s", level=logging.INFO)
    work = _run(
        access,
        template,
        is_once=once,
        wait_s=wait,
        check=check or "",
        haproxy=haproxy,
    )
    try:
        return asyncio.run(work)
    except asyncio.CancelledError:
        # That is how it is meant to end.
        return None
    except SvcmeshError as error:
        raise CommandError(str(error)) from None


async def _run(
    access: ApiConnection,
    texts: tuple[str, ...],
    *,
    is_once: bool,
    wait_s: float,
    check: str,
    haproxy: str | None,
) -> int | None:
    from svcmesh.client.transport import Transport
    from svcmesh.integrations.templates.runner import Job, TemplateRunner

    main = asyncio.current_task()
    assert main is not None
    for number in ENDING_SIGNALS:
        asyncio.get_running_loop().add_signal_handler(number, main.cancel)
    jobs = []
    for text in texts:
        source, _, rest = text.partition(":")
        target, _, command = rest.partition(":")
        if not (source and target):
            raise CommandError(f"-template={text}: expected IN:OUT or IN:OUT:COMMAND")
        jobs.append(Job(Path(source), Path(target), command))
    transport = Transport(access)
    socket = None if haproxy is None else Path(haproxy)
    try:
        keeper = TemplateRunner(transport, jobs, wait_s=wait_s, check=check, haproxy_socket=socket)
        if is_once:
            return 0 if await keeper.run_once() else 1
        await keeper.run()
    finally:
        await transport.close()
    return 0
