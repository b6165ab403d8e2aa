"""Rejects local registrations that run disallowed commands, reuse IDs or are too large.

Where Consul rejects the same input, the error text is Consul's.
"""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.replica.bodies import replication_problem
from svcmesh.errors import ConfigError, ScriptsDisabledError, limit_exceeded
from svcmesh.services.checks.publishing import PUBLISHED_OUTPUT_CHARS_MAX, check_record
from svcmesh.services.definitions.checks import (
    SCRIPTS_DISABLED,
    CheckDefinition,
    Maintenance,
    with_all_tags,
)
from svcmesh.services.definitions.services import ServiceDefinition, are_different_services

_LONGEST_OUTPUT: Final = "\U0001f600" * PUBLISHED_OUTPUT_CHARS_MAX


class ScriptPolicy(Struct, frozen=True):
    """Which checks may run commands."""

    configured: bool = False
    """Whether checks from configuration files may run commands."""
    registered: bool = False
    """Whether checks registered over HTTP may run commands."""


def validate_id(record_id: str, reserved_prefix: str) -> None:
    """Raise `ConfigError` if a service or check could replace a record of an integration."""
    if reserved_prefix and record_id.startswith(reserved_prefix):
        raise ConfigError(
            f'ID "{record_id}": the prefix "{reserved_prefix}" is reserved on this agent: choose '
            "another ID"
        )


def validate_service(service: ServiceDefinition, existing: ServiceDefinition | None) -> None:
    """Raise `ConfigError` if `service` would replace a different service with the same ID."""
    if existing is not None and are_different_services(existing, service):
        raise ConfigError(
            f'Service ID "{service.id}" is taken by the service "{existing.name}" at port '
            f"{existing.record.port}: choose another ID, or deregister that one first"
        )


def validate_tags(service: ServiceDefinition, checks: Iterable[CheckDefinition]) -> None:
    """Raise `ConfigError` if the tags of `checks` can make `service` too large to publish.

    A check replaces an earlier one with the same ID.
    """
    largest = with_all_tags(service.record, {check.id: check for check in checks}.values())
    if largest is not service.record and (problem := replication_problem(largest)) is not None:
        raise limit_exceeded("record", ConfigError(f"a service with its checks' tags {problem}"))


def validate_check(
    check: CheckDefinition,
    service: ServiceDefinition | None,
    owner: str | None,
    scripts: ScriptPolicy,
) -> None:
    """Validate a check that is being registered over HTTP.

    `owner` is the service ID of an existing check with the same ID: "" for a node check, or None if
    there is no such check.

    Raises:
        ScriptsDisabledError: The check runs a command, and remote scripts are disabled.
        ConfigError: The ID belongs to a different owner, or the check is too large.
    """
    if check.runs_commands and not scripts.registered:
        raise ScriptsDisabledError(
            "Scripts are disabled on this agent from remote calls; to enable, configure "
            "'enable_script_checks' to true"
        )
    if owner not in (None, check.service_id):
        owner_label = f'the service "{owner}"' if owner else "the node"
        raise ConfigError(
            f'CheckID "{check.id}" is taken by a check of {owner_label}: choose another one, or '
            "deregister that check first"
        )
    if isinstance(check.source, Maintenance):
        # Its size is no reason to reject it: `publisher.py` shortens the record if necessary.
        record = check_record(check, None, check.status, "")
    else:
        record = replace(check_record(check, service, check.status, ""), output=_LONGEST_OUTPUT)
    if (problem := replication_problem(record)) is not None:
        raise limit_exceeded("record", ConfigError(f"a check {problem}"))


def validate_configured_check(
    check: CheckDefinition, scripts: ScriptPolicy, *, has_service: bool
) -> None:
    """Raise `ConfigError` if a configured check is a disallowed script or lacks its service."""
    reason = ""
    if check.runs_commands and not scripts.configured:
        reason = SCRIPTS_DISABLED
    elif check.service_id and not has_service:
        reason = f'ServiceID "{check.service_id}" does not exist'
    if reason:
        raise ConfigError(f'Failed to register check "{check.id}": {reason}')
