"""Validates configuration files and reports as many errors as possible, not just the first."""

import platform
from collections.abc import Callable, Sequence
from pathlib import Path

from msgspec import Struct

from svcmesh.config.files import decode_hcl, read_documents
from svcmesh.config.interfaces import InterfaceAddress, host_addresses
from svcmesh.config.loading import merge, resolve
from svcmesh.config.resolving import Resolver
from svcmesh.config.settings.agent import AgentConfig, Origin
from svcmesh.config.sources import ConfigSource, read_leniently
from svcmesh.errors import ConfigError


class ValidationReport(Struct, frozen=True):
    """The result of validating configuration files."""

    given: frozenset[str]
    """Paths of the settings that are present in the files and were not dropped as invalid."""
    warnings: tuple[str, ...]
    problems: tuple[str, ...]
    """Errors that would prevent an agent from starting."""
    config: AgentConfig | None
    """The configuration without the invalid settings, or None if it still cannot be built."""


def validate_files(
    paths: Sequence[Path],
    *,
    before: str = "",
    addresses_of_host: Callable[[], list[InterfaceAddress]] = host_addresses,
    host_name: Callable[[], str] = platform.node,
) -> ValidationReport:
    """Validate configuration files and directories, collecting invalid settings in a report.

    `before` is HCL that is loaded before the files, to provide settings that they omit.

    Raises:
        ConfigError: A file cannot be read, or is neither JSON nor HCL.
    """
    sources, problems = [], []
    for document in (decode_hcl(before, name="before"), *read_documents(paths, None)):
        source, found = read_leniently(document.content or {})
        sources.append(source)
        problems += found
    while True:
        given = frozenset(path for source in sources for path in source.values)
        warnings = [warning for source in sources for warning in source.warnings]
        resolver = Resolver(
            merge(sources, ConfigSource(), [], warnings, dev=False),
            dev=False,
            host_addresses=addresses_of_host,
            host_name=host_name,
        )
        try:
            origin = Origin(flags={}, files=tuple(paths))
            config = resolve(resolver, sources, origin, warnings)
        except ConfigError as error:
            problems.append(str(error))
            named = [path for path in given if str(error).startswith(path)]
            if not named:
                return ValidationReport(given, tuple(warnings), tuple(problems), None)
            # Drop the invalid setting and retry, to find the next error.
            for source in sources:
                source.values.pop(max(named, key=len), None)
        else:
            return ValidationReport(given, config.warnings, tuple(problems), config)
