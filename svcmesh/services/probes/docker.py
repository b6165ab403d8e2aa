"""Docker checks: a command in a running container, judged like a script."""

import json
from typing import ClassVar

from msgspec import Struct, field

from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.kind import ProbeContext, ProbeResult, Texts
from svcmesh.services.probes.script import command_result, command_timed_out


class DockerProbe(Struct, frozen=True):
    """A command in a container. Its exit code counts as that of a script."""

    TYPE: ClassVar = "docker"
    RUNS_COMMANDS: ClassVar = True

    container: str = field(name="DockerContainerID")
    """Id or name."""
    args: Texts = field(name="Args")

    async def probe(self, context: ProbeContext) -> ProbeResult:
        """Run the command."""
        from svcmesh.lib.loop.threads import imported

        # Most agents have no such check, and aiohttp takes much memory.
        api = await imported("svcmesh.services.probes.docker_api")
        docker = api.Docker(context.dialer.docker_socket)
        command = {"AttachStdout": True, "AttachStderr": True, "Cmd": self.args}
        try:
            made = await docker.post(api.container_path(self.container, "exec"), command)
            run = str(json.loads(made)["Id"])
            # As of a terminal: without headers between the pieces of the output.
            start = {"Detach": False, "Tty": True}
            output = await docker.post(f"/exec/{run}/start", start, within_s=None)
            code = json.loads(await docker.get(f"/exec/{run}/json"))["ExitCode"]
        except (api.DockerError, LookupError, TypeError, ValueError) as error:
            raise ProbeError(f"container {self.container}: {error}") from error
        finally:
            await docker.close()
        return command_result(code, output[-context.output_bytes_max :], total_bytes=len(output))

    def timed_out(self, timeout_s: float) -> str:
        return command_timed_out(timeout_s)
