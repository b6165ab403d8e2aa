"""What `retry_join` and its like may have in place of an address: a program, or a cloud.

Only what they mean is known here; `cluster/lan/auto_join.py` asks them.
"""

import shlex
from typing import Final

from msgspec import Struct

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
"""Each cloud's own tool, asked for the addresses of servers; the names are those of Consul's
settings for the same."""


class Program(Struct, frozen=True):
    """A command that prints addresses, with spaces or line ends between them."""

    command: tuple[str, ...]


class Pods(Struct, frozen=True):
    """The running pods of the Kubernetes cluster that the agent itself is in."""

    namespace: str = "default"
    label_selector: str = ""
    field_selector: str = ""
    host_network: bool = False
    """Whether they are reached at the addresses of their hosts."""


class Arguments(dict[str, str]):
    """What is not given stands there in capitals, to be filled in."""

    def __missing__(self, key: str) -> str:
        return key.upper()


def parse_join_source(text: str, *, at: str) -> Program | Pods | None:
    """Read what is no address; None for one.

    Raises:
        ConfigError: It cannot be asked. The text names the setting `at`, and what to write instead.
    """
    if not text.startswith(EXEC) and PROVIDER not in text:
        return None
    try:
        words = shlex.split(text.removeprefix(EXEC))
    except ValueError as error:
        raise ConfigError(f"{at}: {text}: {error}") from None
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
            f"{at}: provider=k8s has no {min(unknown)}: it asks with the pod's service account for "
            "namespace, label_selector, field_selector and host_network"
        )
    return Pods(
        namespace=given.get("namespace") or "default",
        label_selector=given.get("label_selector", ""),
        field_selector=given.get("field_selector", ""),
        host_network=given.get("host_network") == "true",
    )
