"""Reads the service definitions in the FILE arguments of `svcmesh services`."""

import os
from contextlib import ExitStack
from pathlib import Path
from shlex import quote
from typing import Final

from svcmesh.config.sources import read_files
from svcmesh.errors import ConfigError
from svcmesh.services.definitions.services import ServiceDefinition, definition_to_json

from ..errors import CommandError
from ..inputs import read_stdin
from ..output import echo

STDIN: Final = "-"
"""The file name that reads JSON from standard input. Consul's CLI does not support this."""


def load(files: tuple[str, ...], *, name_flag: str) -> tuple[ServiceDefinition, ...]:
    """Return the services that `files` define.

    If a file does not exist, the error suggests `name_flag`, because it may be a service's name.
    """
    for file in files:
        if file != STDIN:
            _check_file(file, name_flag)
    with ExitStack() as cleanup:
        stdin_file = _stdin_as_file(cleanup) if STDIN in files else None
        try:
            paths = [stdin_file if stdin_file and file == STDIN else Path(file) for file in files]
            sources = list(read_files(paths, None))
        except ConfigError as error:
            text = (
                str(error).replace(str(stdin_file), "standard input") if stdin_file else str(error)
            )
            raise CommandError(f"Error: {text}") from None
    for check in (check for source in sources for check in source.checks):
        echo(f'Warning: check "{check.id}" is ignored, because it is outside a service', err=True)
    found = tuple(service for source in sources for service in source.services)
    if not found:
        echo(f"No service is defined in {' '.join(files)}", err=True)
    return found


def _check_file(file: str, name_flag: str) -> None:
    if os.path.isdir(file):
        return
    exists = os.path.exists(file)
    if file.endswith((".hcl", ".json")):
        # An empty file is valid HCL, but usually the result of a failed step.
        if os.path.isfile(file) and not os.path.getsize(file):
            raise CommandError(f"Error: {file} is empty: expected a service definition")
    elif exists:
        raise CommandError(
            f"Error: {file}: expected a .hcl or .json file, or - for JSON on standard input"
        )
    elif "/" not in file:
        raise CommandError(
            f'Error: there is no file "{file}". For a service, use {name_flag}={quote(file)}'
        )


def _stdin_as_file(cleanup: ExitStack) -> Path:
    import tempfile  # slow to import, and rarely needed

    try:
        file = Path(cleanup.enter_context(tempfile.TemporaryDirectory()), "stdin.json")
        file.write_bytes(read_stdin())
    except OSError as error:
        text = f"Error writing standard input to a temporary file: {error.strerror}"
        raise CommandError(text) from None
    return file


def request_body(definition: ServiceDefinition) -> dict[str, object]:
    """Return the JSON object that registers a service."""
    body = definition_to_json(definition)
    if definition.sidecar is not None:
        # The stored form omits the sidecar, which the agent creates from this field.
        connect = body.setdefault("Connect", {})
        assert isinstance(connect, dict)
        connect["SidecarService"] = definition.sidecar
    return body
