"""`svcmesh template`."""

import asyncio
import logging
from pathlib import Path

from svcmesh.errors import SvcmeshError
from svcmesh.net.api_connection import ApiConnection

from ..client import ACCESS
from ..errors import CommandError, FlagError
from ..flags import command, flag
from ..subprocesses import TERMINATING_SIGNALS

INSTALL = "Templates require Jinja2: pip install Jinja2"


@command()
def template(
    access: ApiConnection = ACCESS,
    template: tuple[str, ...] = flag(
        "Template file, output file, and an optional shell command to run when the output "
        "changes. Can be repeated.",
        "in:out[:command]",
    ),
    once: bool = flag("Render the files once and exit."),
    wait: float = flag(
        "How long to wait for further changes before rendering.",
        default="200ms",
    ),
    check: str | None = flag(
        "Command that must succeed before a new file is installed. %s is the file's path.",
        "command",
    ),
    haproxy: str | None = flag(
        "Admin socket of a running HAProxy. If only backend servers or their weights changed, "
        "they are updated through the socket and the template's command is not run.",
        "socket",
    ),
) -> int | None:
    """Render files from templates, and update them whenever services or keys change.

    Templates use Jinja2, with functions such as service("web") and key("config/web"). For a load
    balancer, use routed("web"), which follows the service's routing policy and gives each instance
    a weight. Files are left unchanged while the agent is unreachable.
    """
    if not template:
        raise FlagError("At least one -template must be specified")
    try:
        import jinja2  # noqa: F401  # checks that it is installed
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
        # A signal cancels the task, which is the normal way to stop.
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
    for number in TERMINATING_SIGNALS:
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
        runner = TemplateRunner(transport, jobs, wait_s=wait_s, check=check, haproxy_socket=socket)
        if is_once:
            return 0 if await runner.run_once() else 1
        await runner.run()
    finally:
        await transport.close()
    return 0
