"""Tells from the headers of an HTTP API response whether ACLs have hidden results."""

from collections.abc import Callable, Mapping
from enum import Enum


class AclFiltering(Enum):
    """What a client can know about results that ACLs have removed from a response."""

    NONE = "none"
    UNKNOWN = "unknown"
    """The request had no token, so the agent does not say, but only a `deny` rule hides results."""
    POSSIBLE = "possible"
    """The request had no token, so the agent does not say, and its default policy is `deny`."""
    REPORTED = "reported"

    @classmethod
    def of(
        cls, request_headers: Mapping[str, str], response_header: Callable[[str], str | None]
    ) -> AclFiltering:
        if response_header("X-Consul-Results-Filtered-By-ACLs") == "true":
            return cls.REPORTED
        if "X-Consul-Token" in request_headers:
            return cls.NONE
        denies = response_header("X-Consul-Default-ACL-Policy") == "deny"
        return cls.POSSIBLE if denies else cls.UNKNOWN

    def explain(self, permission: str) -> str:
        """Return a message that names the missing `permission`, or "" if none seems to be."""
        if self is AclFiltering.REPORTED:
            return f"ACLs hid results: the token needs {permission}"
        if self is AclFiltering.POSSIBLE:
            return (
                "ACLs may have hidden results, because no token is set and the default policy is "
                f"deny: use a token with {permission}"
            )
        return ""


def instances_permission(service: str) -> str:
    """Describe the permissions that are needed to list the instances of `service`."""
    return f'service:read on "{service}" and any routing targets, and node:read on their nodes'


def keys_permission(prefix: str) -> str:
    return f'key:read on the prefix "{prefix}"'
