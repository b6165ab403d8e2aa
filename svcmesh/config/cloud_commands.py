"""Suggests an `exec=` join value for each go-discover provider that svcmesh does not have.

Each command selects the same hosts as the provider, with the cloud's own CLI.
"""

import json
import shlex
from collections.abc import Callable, Mapping
from typing import Final


class _Options(dict[str, str]):
    """A provider's options. One that is missing reads as an uppercase placeholder."""

    def __missing__(self, key: str) -> str:
        return key.upper()

    def flag(self, name: str, key: str) -> list[str]:
        """Return the flag `name` with the option `key`, or nothing if that option is not set."""
        return [f"{name}={self[key]}"] if self.get(key) else []


def _azure(options: _Options) -> list[str]:
    addresses = "ipConfigurations[].privateIPAddress"
    if "vm_scale_set" in options:
        command = ["az", "vmss", "nic", "list", f"--resource-group={options['resource_group']}"]
        command += [f"--vmss-name={options['vm_scale_set']}", f"--query=[].{addresses}"]
    else:
        # go-discover reads the tags of network interfaces, not those of virtual machines.
        name, value = json.dumps(options["tag_name"]), json.dumps(options["tag_value"])
        query = f"--query=[?tags.{name}==`{value}`].{addresses}"
        command = ["az", "network", "nic", "list", query]
    return [*command, *options.flag("--subscription", "subscription_id"), "--output=tsv"]


def _digitalocean(options: _Options) -> list[str]:
    command = ["doctl", "compute", "droplet", "list", f"--tag-name={options['tag_name']}"]
    return [*command, *options.flag("--region", "region"), "--format=PrivateIPv4", "--no-header"]


def _gce(options: _Options) -> list[str]:
    terms = []
    if "tag_value" in options or "label_key" not in options:
        terms.append(f"tags.items={options['tag_value']}")
    if "label_key" in options:
        terms.append(f"labels.{options['label_key']}={options['label_value']}")
    if "zone_pattern" in options:
        terms.append(f'zone~"{options["zone_pattern"]}"')
    command = ["gcloud", "compute", "instances", "list", *options.flag("--project", "project_name")]
    address = "networkInterfaces[0].networkIP"
    return [*command, f"--filter={' AND '.join(terms)}", f"--format=value({address})"]


def _openstack(options: _Options) -> list[str]:
    # go-discover's tag is a metadata entry, by which `openstack` cannot filter.
    key, value = json.dumps(options["tag_key"]), json.dumps(options["tag_value"])
    script = 'openstack server list --status=ACTIVE --long --format=json | jq -r "$0"'
    return ["sh", "-c", script, f".[] | select(.Properties[{key}] == {value}) | .Networks[][0]"]


COMMANDS: Final[Mapping[str, Callable[[_Options], list[str]]]] = {
    "azure": _azure,
    "digitalocean": _digitalocean,
    "gce": _gce,
    "os": _openstack,
}


def suggested_join_value(provider: str, options: Mapping[str, str]) -> str:
    """Return the replacement for `provider=...` as a quoted string for a configuration file."""
    build = COMMANDS.get(provider)
    return json.dumps(f"exec={shlex.join(build(_Options(options))) if build else 'PROGRAM'}")
