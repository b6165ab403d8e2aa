"""From sources to one valid `AgentConfig`.

Order, later ones winning: defaults, what `-dev` changes, files in the order given, flags, `-hcl`
fragments. Lists are joined instead, those of flags first (as in Consul).
"""

import platform
from collections.abc import Callable, Iterable, Mapping, Sequence
from os import PathLike
from pathlib import Path

from msgspec.structs import replace

from svcmesh.config.interfaces import InterfaceAddress, host_addresses
from svcmesh.config.resolving import Resolver
from svcmesh.config.settings.agent import BY_PATH, DEV_VALUES, SETTINGS, AgentConfig, Origin
from svcmesh.config.sources import (
    ConfigSource,
    forced_format,
    read_files,
    read_flags,
    read_fragments,
)
from svcmesh.config.stamps import take_stamps, tls_paths
from svcmesh.config.values import Kind, Value, value_from_flag
from svcmesh.errors import ConfigError
from svcmesh.services.definitions.checks import SCRIPTS_DISABLED, CheckDefinition
from svcmesh.services.definitions.services import CheckIds, ServiceDefinition, are_two, with_id


def load_config(
    flags: Mapping[str, object],
    files: Sequence[str | PathLike[str]],
    *,
    addresses_of_host: Callable[[], list[InterfaceAddress]] = host_addresses,
    host_name: Callable[[], str] = platform.node,
) -> AgentConfig:
    """Resolve the agent's configuration.

    `flags` are by name without the dash: text, booleans, or for repeatable ones sequences of text.
    `files` are files and folders in the order given.

    Raises:
        ConfigError: Something is wrong, in a source or between settings. The text names it.
    """
    given = read_flags(flags)
    dev = bool(value_from_flag(Kind.BOOLEAN, flags.get("dev") or False, flag="dev", at="dev"))
    paths = tuple(Path(path) for path in files)
    stamps = dict(take_stamps(paths))
    files_read = list(read_files(paths, forced_format(flags)))
    fragments = list(read_fragments(flags))
    values = merge(files_read, given, fragments, dev=dev)
    sources = [*files_read, *fragments]
    warnings = [warning for source in (given, *sources) for warning in source.warnings]
    if not values["consul.servers"]:
        warnings += [warning for source in sources for warning in source.unused_tokens]
    resolver = Resolver(values, dev=dev, host_addresses=addresses_of_host, host_name=host_name)
    try:
        origin = Origin(flags=dict(flags), files=paths, stamps=stamps)
        config = resolve(resolver, sources, origin, warnings)
    except ConfigError as error:
        if files_read or not paths:
            raise
        empty = ", ".join(map(str, paths))
        raise ConfigError(f"{error}; there is no .hcl or .json file in {empty}") from None
    if not (config.enable_script_checks or config.enable_local_script_checks):
        _refuse_scripts(config)
    # Only now are the TLS files known. The agent reads them later.
    stamps |= take_stamps(tls_paths(config.tls))
    return config


def resolve(
    resolver: Resolver, sources: Sequence[ConfigSource], origin: Origin, warnings: list[str]
) -> AgentConfig:
    """The configuration of a resolver's values and of what sources define.

    Raises:
        ConfigError: The text names the setting; `warnings` has those of the definitions by then.
    """
    services, checks = _definitions(sources, warnings)
    return resolver.resolve(
        services=services,
        checks=checks,
        watches=[one for source in sources for one in source.watches],
        entries=[one for source in sources for one in source.entries],
        origin=origin,
        warnings=warnings,
    )


def _refuse_scripts(config: AgentConfig) -> None:
    of_services = [check for service in config.services for check in service.checks]
    for check in (*config.checks, *of_services):
        if check.runs_commands:
            raise ConfigError(f'Failed to register check "{check.id}": {SCRIPTS_DISABLED}')


def load_services(files: Sequence[str | PathLike[str]]) -> tuple[ServiceDefinition, ...]:
    """Read nothing but the service definitions of configuration files, in their order.

    Raises:
        ConfigError: A file cannot be read or is wrong.
    """
    sources = read_files([Path(path) for path in files], None)
    return tuple(service for source in sources for service in source.services)


def merge(
    files: Iterable[ConfigSource],
    flags: ConfigSource,
    fragments: Iterable[ConfigSource],
    *,
    dev: bool,
) -> dict[str, Value]:
    """Put values of all sources on top of each other, and lists behind each other."""
    values: dict[str, Value] = {s.path: s.default for s in SETTINGS if s.default is not None}
    lists = {path: value for path, value in flags.values.items() if BY_PATH[path].is_list}
    scalars = {path: value for path, value in flags.values.items() if path not in lists}
    layers = [
        DEV_VALUES if dev else {},
        lists,
        *(source.values for source in files),
        scalars,
        *(source.values for source in fragments),
    ]
    for layer in layers:
        for path, value in layer.items():
            before = values.get(path)
            match before, value:
                case tuple(), tuple():
                    values[path] = (*before, *value)
                case dict(), dict():
                    values[path] = {**before, **value}
                case _:
                    values[path] = value
    return values


def _definitions(
    sources: Sequence[ConfigSource], warnings: list[str]
) -> tuple[tuple[ServiceDefinition, ...], tuple[CheckDefinition, ...]]:
    """The last definition of every id, and both where an id was copied to another service."""
    services: dict[str, ServiceDefinition] = {}
    for source in sources:
        for service in source.services:
            there = services.get(service.id)
            if there is not None and are_two(there, service):
                service = with_id(service, f"{service.id}:{service.name}")
                warnings.append(
                    f'service id "{there.id}" is defined for "{there.name}" and "{service.name}"; '
                    f'the latter is registered as "{service.id}"'
                )
            if service.id in services:
                warnings.append(_defined_again("service", service.id))
            services[service.id] = service
    ids = CheckIds()

    def own(check: CheckDefinition) -> CheckDefinition:
        found = ids.own(check)
        if found.id != check.id:
            warnings.append(
                f'check id "{check.id}" is defined for different services; that of '
                f'"{check.service_id or "the node"}" is registered as "{found.id}"'
            )
        return found

    complete = [replace(one, checks=tuple(map(own, one.checks))) for one in services.values()]
    checks: dict[str, CheckDefinition] = {}
    for source in sources:
        for check in map(own, source.checks):
            if check.id in checks:
                warnings.append(_defined_again("check", check.id))
            checks[check.id] = check
    return tuple(complete), tuple(checks.values())


def _defined_again(what: str, name: str) -> str:
    return f'{what} id "{name}" is defined more than once; the last counts'
