"""Parses the `exec=` and `provider=` values that `retry_join` and similar settings accept.

`cluster/common/auto_join.py` performs the discovery.
"""

import re
import shlex
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from gossip.targets import TargetError, split_target
from svcmesh.errors import ConfigError
from svcmesh.lib.golang.formats import parse_bool

EXEC: Final = "exec="
PROVIDER: Final = "provider="

ADDRESS_TYPES: Final = ("private_v4", "public_v4", "public_v6")

_SECRET_OPTIONS: Final = ("secret_access_key", "session_token")
_OPTION: Final = re.compile(r"([a-z][a-z0-9_]*)=(.*)", re.DOTALL)
_PROVIDER_NAME: Final = re.compile(r"""(?<![^\s"'])provider=["']?([\w-]*)""")


class Program(Struct, frozen=True):
    """A command that prints join addresses separated by whitespace."""

    command: tuple[str, ...]


class Pods(Struct, frozen=True):
    """Selects ready pods in the agent's own Kubernetes cluster as join targets."""

    namespace: str = "default"
    label_selector: str = ""
    field_selector: str = ""
    host_network: bool = False
    """Whether to use the address of each pod's host instead of the pod's IP."""


class Ec2Instances(Struct, frozen=True):
    """Selects running EC2 instances by a tag. The fields are go-discover's options for EC2."""

    tag_key: str
    tag_value: str
    region: str = ""
    """Defaults to the region of the agent's own instance."""
    addr_type: str = ADDRESS_TYPES[0]
    access_key_id: str = ""
    secret_access_key: str = ""
    session_token: str = ""
    endpoint: str = ""

    def __repr__(self) -> str:
        """Omit the credentials."""
        return f"Ec2Instances({self.tag_key}={self.tag_value})"


def without_secrets(text: str) -> str:
    """Return a join value for display, without the parts that may contain a credential.

    These are the arguments of a program, and the options of any provider but Kubernetes.
    """
    if text.startswith(EXEC):
        words = text.removeprefix(EXEC).split()
        return text if len(words) < 2 else f"{EXEC}{words[0]} hidden"
    provider = _PROVIDER_NAME.search(text)
    return text if provider is None or provider[1] == "k8s" else f"{PROVIDER}{provider[1]} hidden"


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


def parse_join_source(text: str, *, at: str) -> Program | Pods | Ec2Instances | None:
    """Parse an `exec=` or `provider=` join value. Return None for a plain address.

    Raises:
        ConfigError: The value is malformed or unsupported. The message names the setting `at`.
    """
    if not text.startswith(EXEC) and PROVIDER not in text:
        if any(name in text for name in _SECRET_OPTIONS):
            # As an address, it would be logged.
            raise ConfigError(f"{at}: a credential must be in the same list item as {PROVIDER}")
        return None
    try:
        words = shlex.split(text.removeprefix(EXEC))
    except ValueError as error:
        raise ConfigError(f"{at}: {without_secrets(text)}: {error}") from None
    if text.startswith(EXEC):
        if not words:
            raise ConfigError(f"{at}: {EXEC} needs a program that prints addresses")
        return Program(tuple(words))
    try:
        return _parse_provider(words)
    except ConfigError as error:
        raise ConfigError(f"{at}: {error}") from None


def _parse_provider(words: Sequence[str]) -> Pods | Ec2Instances:
    options: dict[str, str] = {}
    for position, word in enumerate(words, 1):
        if not (option := _OPTION.fullmatch(word)):
            # Do not quote the word. After a misplaced space, it can be a secret.
            raise ConfigError(
                f"word {position} of a {PROVIDER} value is not NAME=VALUE: put no space around "
                "the equals sign, and double quotes around a value that has spaces"
            )
        name, value = option.groups()
        has_secret = any(f"{secret}=" in value for secret in _SECRET_OPTIONS)
        if has_secret or (name == "provider" and "=" in value):
            # Later errors would quote the value.
            raise ConfigError(
                f"the value of {name} contains other options: separate options with spaces, and "
                "put no quotes around several of them"
            )
        if name in options:
            raise ConfigError(f"{name} is given twice in one {PROVIDER} value")
        options[name] = value
    match options.pop("provider", ""):
        case "aws":
            return _parse_aws(options)
        case "k8s":
            return _parse_kubernetes(options)
        case provider:
            # Imported lazily: a valid configuration does not need it.
            from svcmesh.config.cloud_commands import suggested_join_value

            raise ConfigError(
                f"provider={provider} is not built in: give a program that has its own credentials "
                "and prints the servers' addresses, with a value such as "
                f"{suggested_join_value(provider, options)}"
            )


def _parse_aws(options: dict[str, str]) -> Ec2Instances:
    if (service := options.pop("service", "") or "ec2") != "ec2":
        raise ConfigError(f"provider=aws supports only service=ec2, not {service}: use {EXEC}")
    known = Ec2Instances.__struct_fields__
    if unknown := options.keys() - known:
        raise ConfigError(
            f"provider=aws does not support {min(unknown)}: it accepts {', '.join(known)}"
        )
    if not options.get("tag_key") or "tag_value" not in options:
        raise ConfigError("provider=aws needs tag_key and tag_value")
    options["addr_type"] = options.get("addr_type") or ADDRESS_TYPES[0]
    found = Ec2Instances(**options)
    if found.addr_type not in ADDRESS_TYPES:
        raise ConfigError(
            f"provider=aws: addr_type is {found.addr_type}: expected {', '.join(ADDRESS_TYPES)}"
        )
    has_key = found.access_key_id and found.secret_access_key
    if not has_key and (found.access_key_id or found.secret_access_key or found.session_token):
        raise ConfigError(
            "provider=aws: set both access_key_id and secret_access_key, or no credential at all"
        )
    # Imported lazily: most agents do not need it.
    from importlib.util import find_spec

    if find_spec("botocore") is None:
        raise ConfigError(
            "provider=aws needs botocore: install svcmesh with the extra `aws`, as in "
            "pip install '.[aws]'"
        )
    return found


def _parse_kubernetes(options: Mapping[str, str]) -> Pods:
    if unknown := options.keys() - Pods.__struct_fields__:
        raise ConfigError(
            f"provider=k8s does not support {min(unknown)}: it uses the pod's service "
            "account, and accepts namespace, label_selector, field_selector and host_network. "
            f"Outside a pod, use {EXEC} with kubectl or another program that prints the servers' "
            "addresses"
        )
    try:
        host_network = parse_bool(options.get("host_network") or "false")
    except ValueError:
        raise ConfigError(
            f"provider=k8s: host_network is {options['host_network']}: expected true or false"
        ) from None
    return Pods(
        namespace=options.get("namespace") or "default",
        label_selector=options.get("label_selector", ""),
        field_selector=options.get("field_selector", ""),
        host_network=host_network,
    )
