"""Validates the `kubernetes` block, and finds the API server."""

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

from svcmesh.config.values import TypedValues
from svcmesh.errors import ConfigError
from svcmesh.lib.redaction import redact_url

DNS_LABEL: Final = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9-]{0,61}[A-Za-z0-9])?")


def resolve_kubernetes(values: TypedValues, environment: Mapping[str, str]) -> dict[str, object]:
    """Validate the `kubernetes` block and return its resolved values by setting path.

    Raises:
        ConfigError: A value is invalid. The message names the setting.
    """
    cluster, server = values.text("kubernetes.cluster"), values.text("kubernetes.server")
    if not cluster:
        for path in ("kubernetes.server", "kubernetes.namespaces", "kubernetes.allow_namespaces"):
            if values.all.get(path):
                raise ConfigError(f"{path} has no effect without kubernetes.cluster")
        return {"kubernetes.server": ""}
    if values.texts("consul.servers"):
        raise ConfigError(
            "kubernetes.cluster: cannot be used in coexistence mode (consul.servers). Finish the "
            "migration first"
        )
    namespaces, allowed = (
        tuple(_label(one, at=path) for one in values.texts(path))
        for path in ("kubernetes.namespaces", "kubernetes.allow_namespaces")
    )
    if allowed and (outside := [one for one in namespaces if one not in allowed]):
        raise ConfigError(
            f'kubernetes.namespaces: "{outside[0]}" is not in kubernetes.allow_namespaces'
        )
    return {
        "kubernetes.cluster": _label(cluster, at="kubernetes.cluster"),
        "kubernetes.namespaces": namespaces,
        "kubernetes.allow_namespaces": allowed,
        "kubernetes.server": _url(server or _server_of_pod(environment)),
    }


def _label(text: str, *, at: str) -> str:
    if not DNS_LABEL.fullmatch(text):
        raise ConfigError(
            f'{at}: expected a DNS label of at most 63 letters, digits and hyphens, got "{text}"'
        )
    return text.lower()


def _server_of_pod(environment: Mapping[str, str]) -> str:
    host, port = (environment.get(f"KUBERNETES_SERVICE_{part}") for part in ("HOST", "PORT"))
    if not host or not port:
        raise ConfigError(
            "kubernetes.cluster: requires kubernetes.server, or the environment variables "
            "KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT"
        )
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"


def _url(text: str) -> str:
    try:
        url = urlsplit(text)
        has_address = bool((url.hostname or "").encode("idna")) and url.port != 0
    except ValueError:
        pass
    else:
        if url.scheme == "https" and has_address and not re.search(r"[\s@?#]", text):
            return text.rstrip("/")
    raise ConfigError(f'kubernetes.server: expected https://HOST:PORT, got "{redact_url(text)}"')
