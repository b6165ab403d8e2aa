"""Parses the `consul` block, which lists the Consul servers to use in coexistence mode."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from svcmesh.config.settings.consul import ConsulAddress
from svcmesh.config.values import TypedValues
from svcmesh.errors import ConfigError
from svcmesh.lib.redaction import redact_url

PORT: Final = 8500
"""Consul's default HTTP port."""
SCHEMES: Final = {"http": 80, "https": 443}


def resolve_consul(
    values: TypedValues, *, datacenter: str, data_dir: Path | None
) -> dict[str, object]:
    """Validate the `consul` block and return its resolved values by setting path.

    `datacenter` and `data_dir` are this agent's own settings.

    Raises:
        ConfigError: A value is invalid. The message names the setting.
    """
    servers = parse_addresses(values.texts("consul.servers"), at="consul.servers")
    others = {}
    for given, texts in values.lists("consul.datacenters").items():
        name = given.lower()
        at = f"consul.datacenters.{given}"
        if name == datacenter:
            raise ConfigError(f"{at}: is the local datacenter: list its servers in consul.servers")
        others[name] = parse_addresses(texts, at=at)
        if not others[name]:
            raise ConfigError(f"{at}: expected at least one server address, got none")
    consul_dir = values.text("consul.data_dir")
    for path in ("consul.data_dir", "consul.token"):
        if values.text(path) and not servers:
            raise ConfigError(f"{path} has no effect without consul.servers")
    if consul_dir and data_dir is None:
        raise ConfigError("consul.data_dir: cannot be used with -dev, which persists no state")
    if consul_dir and data_dir is not None and Path(consul_dir).resolve() == data_dir.resolve():
        raise ConfigError("consul.data_dir: must be a different directory from data_dir")
    return {
        "consul.servers": servers,
        "consul.data_dir": Path(consul_dir) if consul_dir else None,
        "consul.token": values.text("consul.token"),
        "consul.datacenters": others,
    }


def parse_addresses(texts: Sequence[str], *, at: str) -> tuple[ConsulAddress, ...]:
    found = (_address(text, at=f"{at}[{index}]") for index, text in enumerate(texts))
    return tuple(dict.fromkeys(found))


def _address(text: str, *, at: str) -> ConsulAddress:
    """Parse `HOST[:PORT]`, or an HTTP(S) URL without a path, query or credentials.

    Raises:
        ConfigError: `text` has neither form. The message names the setting `at`.
    """
    has_scheme = "://" in text
    try:
        url = urlsplit(text.strip() if has_scheme else f"//{text.strip()}")
        host, port = url.hostname or "", url.port
    except ValueError:
        pass
    else:
        has_extra_parts = url.path.strip("/") or url.query or url.fragment or url.username
        has_valid_scheme = not has_scheme or url.scheme in SCHEMES
        if has_valid_scheme and host and " " not in host and port != 0 and not has_extra_parts:
            default = SCHEMES[url.scheme] if has_scheme else PORT
            return ConsulAddress(host, port or default, has_tls=url.scheme == "https")
    raise ConfigError(f'{at}: expected HOST:PORT or http(s)://HOST:PORT, got "{redact_url(text)}"')
