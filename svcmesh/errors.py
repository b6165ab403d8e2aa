"""Exception classes shared by the `svcmesh` packages."""

from collections.abc import Sequence


class SvcmeshError(Exception):
    """Base class of svcmesh errors. The `gossip` and `dnsserver` libraries have their own."""

    bound = ""
    """Name of the limit that was exceeded, or empty. Rejected requests are counted under it."""
    http_status = 0
    """HTTP status to return with the message. 0 means an internal error."""


def limit_exceeded[E: SvcmeshError](bound: str, error: E) -> E:
    """Mark `error` as caused by exceeding the limit named `bound`, and return it."""
    error.bound = bound
    return error


class ClientError(SvcmeshError):
    """Base class of the errors of `svcmesh.client`.

    The client remains usable, except after `ClientClosedError`.
    """


class ConfigError(SvcmeshError, ValueError):
    """A setting or definition is invalid. The message names the field and what was expected."""

    http_status = 400


class DecodeError(SvcmeshError, ValueError):
    """Data from a peer or from disk is malformed. `reason` identifies the error in metrics."""

    def __init__(self, reason: str, detail: str = "") -> None:
        super().__init__(f"{reason}: {detail}" if detail else reason)
        self.reason = reason


class StorageError(SvcmeshError):
    """The data directory cannot be read or written. `__cause__` is the underlying `OSError`."""

    http_status = 500


class UnknownServiceError(SvcmeshError):
    """No service with this ID is registered on this agent. The state is unchanged."""

    def __init__(self, service_id: str) -> None:
        super().__init__(f'Unknown service "{service_id}"')
        self.service_id = service_id


class UnknownCheckError(SvcmeshError):
    """The check does not exist on this agent, or does not accept status updates."""

    http_status = 500


class ScriptsDisabledError(SvcmeshError):
    """A script check was registered although the configuration disables script checks."""

    http_status = 500


class IntentionError(SvcmeshError):
    """An intention is invalid."""

    http_status = 500


class UnknownMemberError(SvcmeshError):
    """The gossip pool has no member with this name. The state is unchanged."""

    def __init__(self, name: str) -> None:
        super().__init__(f"agent: No node found with name '{name}'")
        self.name = name


class JoinError(SvcmeshError):
    """Joining the cluster failed. The message gives the reason on one line."""

    http_status = 500


class JoinUnreachableError(JoinError):
    """No join address responded. `failures` lists each address with its error."""

    def __init__(self, failures: Sequence[tuple[str, str]]) -> None:
        super().__init__("; ".join(f"{target}: {why}" for target, why in failures))
        self.failures = tuple(failures)


class NameReservedError(SvcmeshError):
    """Another node holds this node's name or ID, so this agent cannot publish to the catalog."""

    http_status = 500

    def __init__(self, name: str, holder: str) -> None:
        super().__init__(f'node name "{name}" is reserved by node {holder}')
