"""What an agent would take of configuration files, and what not: all of it, not the first error."""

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
    """The outcome; texts begin with the setting that they are about."""

    given: frozenset[str]
    """Settings that are there and that are taken, by their paths."""
    warnings: tuple[str, ...]
    problems: tuple[str, ...]
    """Why an agent would not start."""
    config: AgentConfig | None
    """What is left without the problems; None: too little."""


def examine_files(
    paths: Sequence[Path],
    *,
    before: str = "",
    addresses_of_host: Callable[[], list[InterfaceAddress]] = host_addresses,
    host_name: Callable[[], str] = platform.node,
) -> ValidationReport:
    """Examine files and folders, as `load_config` takes them.

    `before` is HCL that counts where the files say nothing.

    Raises:
        ConfigError: One cannot be read, or is neither JSON nor HCL.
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
            merge(sources, ConfigSource(), [], dev=False),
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
            # Without that setting the next problem is seen.
            for source in sources:
                source.values.pop(max(named, key=len), None)
        else:
            return ValidationReport(given, config.warnings, tuple(problems), config)
