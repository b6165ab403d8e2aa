"""Renders `svcmesh.hcl`."""

import json
from base64 import b64encode
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from svcmesh.agent.enrollment.messages import Grant
from svcmesh.config.values import Value
from svcmesh.lib.golang.formats import format_duration

from .host import Host, Identity
from .options import Options

type _Block = dict[str, Any]  # values and nested blocks


class _Literal(NamedTuple):
    """A value in HCL syntax. It is written even if it is empty, which may not be the default."""

    text: str


def render_settings(
    host: Host,
    options: Options,
    identity: Identity,
    grant: Grant,
    *,
    agent_token: str,
    overrides: Mapping[str, Value] | None = None,
) -> str:
    """Return the agent's configuration. `overrides` replaces or adds settings by their paths.

    It never has `bootstrap` or `bootstrap_expect`, with which a server that has lost its disk could
    start a second cluster.
    """
    server = grant.server
    is_secondary = grant.primary_datacenter != identity.datacenter
    lan_names, wan_names = (
        (options.server_names, []) if options.join else ([], options.server_names)
    )
    node = {
        "node_name": identity.node,
        "datacenter": identity.datacenter,
        "primary_datacenter": grant.primary_datacenter,
        "data_dir": str(host.data_dir),
        "server": server is not None,
        # A client's services stay in DNS while its agent restarts.
        "leave_on_terminate": None if server else False,
        # Scaling in is not a failure, but the host may also only be rebooting.
        "leave_on_shutdown": grant.is_ephemeral or None,
        "rejoin_after_leave": grant.is_ephemeral or None,
    }
    network = {
        "bind_addr": options.bind,
        "advertise_addr": options.advertise,
        "advertise_addr_wan": options.advertise_wan,
        "client_addr": options.client or "127.0.0.1",
        "retry_join": _join_list(grant.lan_addresses, lan_names, default_port=8301),
        "retry_join_wan": server and _join_list(server.wan_addresses, wan_names, default_port=8302),
        "ui_config": {"enabled": True},
        "dns_config": {"enable_truncate": True},
    }
    gossip = {
        "encrypt": b64encode(grant.lan_key).decode(),
        "encrypt_wan": server and b64encode(server.wan_key).decode(),
    }
    tls = {
        "ca_file": str(host.ca_file),
        "ca_key_file": server and str(host.ca_key_file),
        "verify_incoming": server and True,
        "verify_outgoing": True,
        "verify_server_hostname": True,
        "auto_encrypt": {"allow_tls" if server else "tls": True},
    }
    acl = {
        "enabled": True,
        "default_policy": "deny",
        "enable_token_persistence": True,
        "enable_token_replication": True if server and is_secondary else None,
        "restrict_envoy_config": grant.restricts_envoy_config or None,
        "tokens": {"agent": agent_token, "replication": server and server.replication_token},
    }
    header = "# Written by `svcmesh init`. You can edit this file. It contains secrets."
    sections: list[_Block] = [node, network, gossip, tls, {"acl": acl}, {}]
    for path, value in (overrides or {}).items():
        _override(sections, path, value)
    return "\n\n".join([header, *("\n".join(_lines(one)) for one in sections if one)]) + "\n"


def _override(sections: Sequence[_Block], path: str, value: Value) -> None:
    """Set a value in the section that has the first key of its path, or else in the last one."""
    keys = path.split(".")
    block = next((section for section in sections if keys[0] in section), sections[-1])
    for key in keys[:-1]:
        block = block.setdefault(key, {})
    block[keys[-1]] = _Literal(_hcl(value))


def _hcl(value: object) -> str:
    if isinstance(value, dict):
        pairs = ", ".join(f"{_hcl(key)} = {_hcl(inner)}" for key, inner in value.items())
        return f"{{ {pairs} }}"
    # Only durations are floats.
    plain = format_duration(value) if isinstance(value, float) else value
    return json.dumps(plain, ensure_ascii=False)


def _join_list(addresses: Sequence[str], names: Sequence[str], *, default_port: int) -> list[str]:
    short = (one if "[" in one else one.removesuffix(f":{default_port}") for one in addresses)
    return list(dict.fromkeys([*short, *names]))


def _lines(settings: Mapping[str, object]) -> list[str]:
    """Return the settings as HCL, without those that are None or empty."""
    lines: list[str] = []
    for name, value in settings.items():
        if isinstance(value, Mapping):
            lines += [f"{name} {{", *(f"  {line}" for line in _lines(value)), "}"]
        elif isinstance(value, _Literal):
            lines.append(f"{name} = {value.text}")
        elif value not in (None, "", []):
            lines.append(f"{name} = {_hcl(value)}")
    return lines
