"""The program behind `provider=aws`: prints the addresses of the running EC2 instances with a tag.

`auto_join.py` runs it in a short-lived process, because botocore and its description of the EC2
API need more memory than the agent. The options arrive as a JSON object on standard input, so that
no key appears in the process list. They are the fields of `Ec2Instances` in
`config/join_sources.py`.
"""

import json
import os
import re
import sys
from collections.abc import Iterator, Mapping
from typing import Any, Final

from svcmesh import __version__
from svcmesh.lib.files import CONFIG_FILE, read_stream
from svcmesh.lib.loop.sandbox import with_sandbox_hint
from svcmesh.net.tls.client import SYSTEM_BUNDLES

TIMEOUT_S: Final = 4
ATTEMPTS_MAX: Final = 3
"""With `TIMEOUT_S`, this reports an unreachable endpoint before `auto_join.py` ends the process."""
PAGE_INSTANCES_MAX: Final = 1000

_REGION: Final = re.compile(r"[a-z]+(?:-[a-z]+)+-\d+")
"""Matches the region at the start of a zone's name, such as the Local Zone us-west-2-lax-1a."""
_LOCAL_ERRORS: Final = (
    "FileNotFoundError",
    "PermissionError",
    "ProfileNotFound",
    "CredentialRetrievalError",
)
"""The errors that a hidden file or a failed `credential_process`, and thus a sandbox, can cause."""
_HOP_LIMIT: Final = "In a container, the instance metadata service needs a hop limit of at least 2"
_NO_CREDENTIALS: Final = (
    "found no credentials: give this instance an IAM role that allows ec2:DescribeInstances, or "
    "set access_key_id and secret_access_key. If the instance has such a role, its metadata "
    f"service did not respond or refused the request. {_HOP_LIMIT}"
)


class DiscoveryError(Exception):
    """The instances could not be listed, or none matches."""


def find_addresses(options: Mapping[str, str], *, is_patient: bool = False) -> list[str]:
    """Ask EC2 for the addresses, with botocore's default credentials unless `options` has a key.

    With `is_patient`, a slow request is neither abandoned nor repeated.

    Raises:
        DiscoveryError: No address was found. The message has no secret.
    """
    secrets = [options["secret_access_key"], options["session_token"]]
    try:
        from botocore.session import Session

        session = Session()
        session.user_agent_name, session.user_agent_version = "svcmesh", __version__
        if not session.get_config_variable("ca_bundle"):
            # Trust the host's CAs, as the agent does, instead of the copy that botocore includes.
            bundles = (os.environ.get("SSL_CERT_FILE", ""), *SYSTEM_BUNDLES)
            session.set_config_variable("ca_bundle", next(filter(os.path.isfile, bundles), None))
        if options["access_key_id"]:
            session.set_credentials(options["access_key_id"], secrets[0], secrets[1] or None)
        region = options["region"] or _own_region(session)
        _configure_clients(session, region, None if is_patient else TIMEOUT_S)
        if (credentials := session.get_credentials()) is None:
            raise DiscoveryError(with_sandbox_hint(_NO_CREDENTIALS))
        secrets += [credentials.secret_key, credentials.token]
        instances = list(_instances(session, options))
    except Exception as error:
        # Catch everything, because errors can quote a request, which includes the session token.
        text = str(error) or type(error).__name__
        for secret in filter(None, secrets):
            text = text.replace(secret.strip(), "hidden")
        if type(error).__name__ in _LOCAL_ERRORS:
            text = with_sandbox_hint(text)
        raise DiscoveryError(text) from None
    kind, tag = options["addr_type"], f"{options['tag_key']}={options['tag_value']}"
    if not instances:
        raise DiscoveryError(f"no running instance in {region} has the tag {tag}")
    if not (found := [address for one in instances for address in _addresses(one, kind)]):
        raise DiscoveryError(f"no instance in {region} with the tag {tag} has a {kind} address")
    return found


def _own_region(session: Any) -> str:  # noqa: ANN401 -- botocore has no type information
    """Return this instance's region, as go-discover does, or else the one that is configured."""
    from botocore.utils import IMDSRegionProvider

    if found := _REGION.match(IMDSRegionProvider(session).provide() or ""):
        return found[0]
    if region := os.environ.get("AWS_REGION") or session.get_config_variable("region"):
        return str(region)
    raise DiscoveryError(
        f"the instance metadata service did not return a region: add region=NAME. {_HOP_LIMIT}"
    )


def _configure_clients(session: Any, region: str, read_s: int | None) -> None:  # noqa: ANN401 -- likewise
    """Configure the EC2 client, and the STS client that botocore creates to assume a role."""
    from botocore.config import Config

    session.set_config_variable("region", region)
    session.set_config_variable("sts_regional_endpoints", "regional")  # Not always the default.
    retries = {"mode": "standard", "total_max_attempts": ATTEMPTS_MAX}
    config = Config(connect_timeout=TIMEOUT_S, read_timeout=read_s, retries=retries)
    session.set_default_client_config(config)


def _instances(session: Any, options: Mapping[str, str]) -> Iterator[Any]:  # noqa: ANN401 -- likewise
    client = session.create_client("ec2", endpoint_url=options["endpoint"] or None)
    filters = [
        {"Name": f"tag:{options['tag_key']}", "Values": [options["tag_value"]]},
        {"Name": "instance-state-name", "Values": ["running"]},
    ]
    pages = client.get_paginator("describe_instances").paginate(
        Filters=filters, PaginationConfig={"PageSize": PAGE_INSTANCES_MAX}
    )
    for page in pages:
        for reservation in page["Reservations"]:
            yield from reservation["Instances"]


def _addresses(instance: Mapping[str, Any], kind: str) -> list[str]:
    if kind == "public_v6":
        return [
            entry["Ipv6Address"]
            for interface in instance.get("NetworkInterfaces", ())
            for entry in interface.get("Ipv6Addresses", ())
        ]
    address = instance.get("PublicIpAddress" if kind == "public_v4" else "PrivateIpAddress")
    return [address] if address else []


if __name__ == "__main__":
    try:
        options = json.loads(read_stream(sys.stdin.buffer, CONFIG_FILE))
        sys.stdout.write("\n".join(find_addresses(options, is_patient="patient" in sys.argv)))
    except DiscoveryError as failure:
        sys.exit(str(failure))
