"""Parses the `exec=` and `provider=` values that `retry_join` and similar settings accept.

`cluster/lan/auto_join.py` performs the discovery.
"""

import shlex
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from gossip.targets import TargetError, split_target
from svcmesh.errors import ConfigError

EXEC: Final = "exec="
PROVIDER: Final = "provider="

COMMANDS: Final = {
    "aws": "aws ec2 describe-instances --region {region} --output text "
    "--filters Name=tag:{tag_key},Values={tag_value} Name=instance-state-name,Values=running "
    "--query Reservations[].Instances[].PrivateIpAddress",
    "azure": "az vm list --show-details --output tsv "
    "--query \"[?tags.{tag_name}=='{tag_value}'].privateIps\"",
    "gce": "gcloud compute instances list --filter=tags.items={tag_value} "
    "--format=value(networkInterfaces[0].networkIP)",
    "digitalocean": "doctl compute droplet list --tag-name {tag_name} --format PrivateIPv4 "
    "--no-header",
    "os": 'sh -c "openstack server list --format value --column Networks '
    "| grep -oE '([0-9]+[.]){{3}}[0-9]+'\"",
}
"""Suggested commands that list server addresses with each cloud's CLI.

The placeholders have the names of Consul's cloud auto-join options.
"""


class Program(Struct, frozen=True):
    """A command that prints join addresses separated by whitespace."""

    command: tuple[str, ...]


class Pods(Struct, frozen=True):
    """Selects running pods in the agent's own Kubernetes cluster as join targets."""

    namespace: str = "default"
    label_selector: str = ""
    field_selector: str = ""
    host_network: bool = False
    """Whether to use the address of each pod's host instead of the pod's IP."""


class Arguments(dict[str, str]):
    """A mapping for `format_map` that renders missing keys as uppercase placeholders."""

    def __missing__(self, key: str) -> str:
        return key.upper()


def without_secrets(text: str) -> str:
    """Return a join value for display, without the parts that may contain a credential.

    These are the arguments of a program, and the options of any provider but Kubernetes.
    """
    words = text.removeprefix(EXEC).split()
    if text.startswith(EXEC):
        return text if len(words) < 2 else f"{EXEC}{words[0]} hidden"
    provider = next((word for word in words if word.startswith(PROVIDER)), None)
    return text if provider in (None, f"{PROVIDER}k8s") else f"{provider} hidden"


def join_address_problem(address: str, other_ports: Mapping[int, str]) -> str:
    """Return why a plain join address probably cannot work, or "".

    `other_ports` has the setting names of this agent's ports that do not serve the pool to join.
    """
    if "," in address:
        return "has a comma: make each address a separate list item"
    if "://" in address:
        return "is a URL: expected HOST or HOST:PORT, with the gossip port"
    try:
        _, port = split_target(address, default_port=0)
    except TargetError:
        return "is invalid: expected HOST or HOST:PORT, with a port from 1 to 65535"
    if port and port in other_ports:
        return f"has the port of {other_ports[port]}: expected the gossip port"
    return ""


def parse_join_source(text: str, *, at: str) -> Program | Pods | None:
    """Parse an `exec=` or `provider=` join value. Return None for a plain address.

    Raises:
        ConfigError: The value is malformed or unsupported. The message names the setting `at`.
    """
    if not text.startswith(EXEC) and PROVIDER not in text:
        return None
    try:
        words = shlex.split(text.removeprefix(EXEC))
    except ValueError as error:
        raise ConfigError(f"{at}: {without_secrets(text)}: {error}") from None
    if text.startswith(EXEC):
        if not words:
            raise ConfigError(f"{at}: {EXEC} needs a program that prints addresses")
        return Program(tuple(words))
    given = Arguments(word.partition("=")[::2] for word in words)
    provider = given.pop("provider", "")
    if provider != "k8s":
        command = COMMANDS.get(provider, "PROGRAM").format_map(given)
        raise ConfigError(
            f"{at}: provider={provider} is not built in: give a program that prints the servers' "
            f"addresses, such as '{EXEC}{command}'"
        )
    if unknown := given.keys() - {"namespace", "label_selector", "field_selector", "host_network"}:
        raise ConfigError(
            f"{at}: provider=k8s does not support {min(unknown)}: it uses the pod's service "
            "account, and accepts namespace, label_selector, field_selector and host_network"
        )
    return Pods(
        namespace=given.get("namespace") or "default",
        label_selector=given.get("label_selector", ""),
        field_selector=given.get("field_selector", ""),
        host_network=given.get("host_network") == "true",
    )
