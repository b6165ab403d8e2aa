"""Settles where Consul's servers are asked, for an agent that lives in their cluster."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from svcmesh.config.settings.consul import ConsulAddress
from svcmesh.config.values import TypedValues
from svcmesh.errors import ConfigError
from svcmesh.lib.redaction import redact_url

PORT: Final = 8500
"""Where Consul answers by HTTP, unless it is told otherwise."""
SCHEMES: Final = {"http": 80, "https": 443}


def resolve_consul(
    values: TypedValues, *, datacenter: str, data_dir: Path | None
) -> dict[str, object]:
    """Read the `consul` block; `datacenter` and `data_dir` are the agent's own.

    Raises:
        ConfigError: The text names the setting.
    """
    servers = _addresses(values.texts("consul.servers"), at="consul.servers")
    others = {}
    for given, texts in values.lists("consul.datacenters").items():
        name = given.lower()
        at = f"consul.datacenters.{given}"
        if name == datacenter:
            raise ConfigError(f"{at}: is this data center: its servers belong into consul.servers")
        others[name] = _addresses(texts, at=at)
        if not others[name]:
            raise ConfigError(f"{at}: expected the address of a server, got none")
    folder = values.text("consul.data_dir")
    for path in ("consul.data_dir", "consul.token"):
        if values.text(path) and not servers:
            raise ConfigError(f"{path} has no effect without consul.servers")
    if folder and data_dir is None:
        raise ConfigError("consul.data_dir: -dev keeps nothing of what would be taken over")
    if folder and data_dir is not None and Path(folder).resolve() == data_dir.resolve():
        raise ConfigError("consul.data_dir: is data_dir, which has to be a folder of its own")
    return {
        "consul.servers": servers,
        "consul.data_dir": Path(folder) if folder else None,
        "consul.token": values.text("consul.token"),
        "consul.datacenters": others,
    }


def _addresses(texts: Sequence[str], *, at: str) -> tuple[ConsulAddress, ...]:
    found = (_address(text, at=f"{at}[{index}]") for index, text in enumerate(texts))
    return tuple(dict.fromkeys(found))


def _address(text: str, *, at: str) -> ConsulAddress:
    """Read `HOST:PORT`, or a URL that leads to all of an API.

    Raises:
        ConfigError: It is neither; the text names the setting `at`.
    """
    has_scheme = "://" in text
    try:
        url = urlsplit(text.strip() if has_scheme else f"//{text.strip()}")
        host, port = url.hostname or "", url.port
    except ValueError:
        pass
    else:
        leads_elsewhere = url.path.strip("/") or url.query or url.fragment or url.username
        is_known = not has_scheme or url.scheme in SCHEMES
        if is_known and host and " " not in host and port != 0 and not leads_elsewhere:
            default = SCHEMES[url.scheme] if has_scheme else PORT
            return ConsulAddress(host, port or default, has_tls=url.scheme == "https")
    raise ConfigError(f'{at}: expected HOST:PORT or http(s)://HOST:PORT, got "{redact_url(text)}"')
