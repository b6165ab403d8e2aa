"""What may not be registered with this agent: commands that are not allowed, ids that others have.

Texts are Consul's where that refuses the same.
"""

from msgspec import Struct

from svcmesh.catalog.replica.bodies import replication_problem
from svcmesh.errors import ConfigError, ScriptsDisabledError, beyond
from svcmesh.services.checks.publishing import PUBLISHED_OUTPUT_CHARS_MAX, check_record
from svcmesh.services.definitions.checks import SCRIPTS_DISABLED, CheckDefinition
from svcmesh.services.definitions.services import ServiceDefinition, are_two


class ScriptPolicy(Struct, frozen=True):
    """Which checks may run commands."""

    configured: bool = False
    """Those of configuration files."""
    registered: bool = False
    """Those that come over HTTP."""


def refuse_service(service: ServiceDefinition, there: ServiceDefinition | None) -> None:
    """Refuse a service that would replace another one, which has the same id by mistake.

    Raises:
        ConfigError: It would.
    """
    if there is not None and are_two(there, service):
        raise ConfigError(
            f'Service ID "{service.id}" is taken by the service "{there.name}" at port '
            f"{there.record.port}: choose another ID, or deregister that one first"
        )


def refuse_check(
    check: CheckDefinition,
    service: ServiceDefinition | None,
    owner: str | None,
    scripts: ScriptPolicy,
) -> None:
    """Refuse a check of a request. `owner`: the service, or the node, that has one of this id.

    Raises:
        ScriptsDisabledError, ConfigError: It may not run, is another's, or too large.
    """
    if check.runs_commands and not scripts.registered:
        raise ScriptsDisabledError(
            "Scripts are disabled on this agent from remote calls; to enable, configure "
            "'enable_script_checks' to true"
        )
    if owner not in (None, check.service_id):
        whose = f'the service "{owner}"' if owner else "the node"
        raise ConfigError(
            f'CheckID "{check.id}" is taken by a check of {whose}: choose another one, or '
            "deregister that check first"
        )
    longest = "\U0001f600" * PUBLISHED_OUTPUT_CHARS_MAX
    record = check_record(check, service, check.status, longest)
    if (problem := replication_problem(record)) is not None:
        raise beyond("record", ConfigError(f"a check {problem}"))


def refuse_configured(check: CheckDefinition, scripts: ScriptPolicy, *, has_service: bool) -> None:
    """Refuse a check of a file that may not run, or whose service is not there.

    Raises:
        ConfigError: Why.
    """
    why = ""
    if check.runs_commands and not scripts.configured:
        why = SCRIPTS_DISABLED
    elif check.service_id and not has_service:
        why = f'ServiceID "{check.service_id}" does not exist'
    if why:
        raise ConfigError(f'Failed to register check "{check.id}": {why}')
