"""Auto-join: discovers join addresses by running a program or querying EC2 or Kubernetes."""

import asyncio
import logging
import os
import sys
from asyncio.subprocess import PIPE
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import quote, urlencode

import msgspec
from msgspec import Struct, field

from svcmesh import USER_AGENT
from svcmesh.config.join_sources import Ec2Instances, Pods, Program, parse_join_source
from svcmesh.errors import ConfigError, JoinError
from svcmesh.lib.files import CREDENTIAL_FILE, read_limited
from svcmesh.lib.golang.formats import PORT_MAX, join_host_port
from svcmesh.lib.loop.children import managed_child, read_tail, send_input
from svcmesh.lib.loop.sandbox import with_sandbox_hint
from svcmesh.lib.loop.threads import ThreadLimitError, in_thread

logger = logging.getLogger("agent.join")

TIMEOUT_S: Final = 30.0
PATIENT_TIMEOUT_S: Final = 60.0
"""The limit of a patient lookup in EC2, which can take half a minute in a busy account."""
OUTPUT_BYTES_MAX: Final = 1024 * 1024
"""The longest list of addresses that a program may print."""
ERROR_BYTES_MAX: Final = 4096
SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
"""Where Kubernetes mounts a pod's token and the API server's CA certificate."""
PORT_ANNOTATION: Final = "consul.hashicorp.com/auto-join-port"
"""The pod annotation with the number or name of the port to join, as in Consul."""


class _Listed(Struct):
    items: list[msgspec.Raw]
    """Decoded one by one, so that a malformed pod does not hide the others."""


class _Failure(Struct):
    message: str
    """For status 403, this names the service account and the namespace."""


class _Metadata(Struct):
    name: str = ""
    annotations: dict[str, str] | None = None


class _Port(Struct, rename="camel"):
    name: str = ""
    container_port: int = 0
    host_port: int = 0


class _Container(Struct):
    ports: list[_Port] | None = None


class _Spec(Struct):
    containers: list[_Container] | None = None


class _Condition(Struct):
    type: str
    status: str


class _Status(Struct):
    phase: str = ""
    pod_ip: str = field(name="podIP", default="")
    host_ip: str = field(name="hostIP", default="")
    conditions: list[_Condition] | None = None


class _Pod(Struct):
    """The fields of a Kubernetes pod that auto-join uses."""

    metadata: _Metadata
    spec: _Spec
    status: _Status

    @property
    def is_ready(self) -> bool:
        """Whether the pod is running and its Ready condition, if it has one, is true."""
        states = {one.status for one in self.status.conditions or () if one.type == "Ready"}
        return self.status.phase == "Running" and states <= {"True"}

    def port(self, wanted: str, *, of_host: bool) -> int:
        """Resolve a port name or number of the pod. Return 0 if the name or number is invalid.

        With `of_host`, a name resolves to the host port instead of the container port.
        """
        for container in self.spec.containers or ():
            for one in container.ports or ():
                if one.name == wanted:
                    return one.host_port if of_host else one.container_port
        is_port = wanted.isascii() and wanted.isdecimal() and len(wanted) <= len(str(PORT_MAX))
        return int(wanted) if is_port and int(wanted) <= PORT_MAX else 0


async def find_addresses(
    places: Sequence[str], *, is_patient: bool = False
) -> tuple[list[str], str]:
    """Expand the auto-join entries in `places` to addresses, keeping literal addresses.

    Also return the errors of the entries that failed, or "" if none did. With `is_patient`, wait
    for a slow request to EC2, instead of repeating it.

    Raises:
        JoinError: Discovery failed and no address remains.
    """
    found: list[str] = []
    problems = []
    for place in places:
        try:
            match parse_join_source(place, at="join"):
                case None:
                    found.append(place)
                case Program(command):
                    found += await _run(command, TIMEOUT_S, name=command[0], hints_at_sandbox=True)
                case Ec2Instances() as instances:
                    found += await _query_ec2(instances, is_patient=is_patient)
                case Pods() as pods:
                    found += await in_thread(partial(_query_kubernetes, pods))
        except (ConfigError, JoinError, ThreadLimitError) as error:
            problems.append(str(error))
    if problems and not found:
        raise JoinError("; ".join(problems))
    return found, "; ".join(problems)


def has_ec2_entry(places: Sequence[str]) -> bool:
    """Return whether a patient lookup of `places`, which must be valid, differs from any other."""
    return any(isinstance(parse_join_source(place, at="join"), Ec2Instances) for place in places)


async def _query_ec2(instances: Ec2Instances, *, is_patient: bool) -> list[str]:
    # -P ignores modules in the working directory. The bundle's Python also runs with -I and -B.
    flags = ["-P", *["-I"] * sys.flags.isolated, *["-B"] * sys.dont_write_bytecode]
    command = [sys.executable, *flags, "-m", f"{__package__}.ec2", *["patient"] * is_patient]
    # The program itself knows which of its errors the sandbox can cause.
    options = msgspec.json.encode(instances)
    limit_s = PATIENT_TIMEOUT_S if is_patient else TIMEOUT_S
    return await _run(command, limit_s, name="provider=aws", hints_at_sandbox=False, stdin=options)


async def _run(
    command: Sequence[str],
    limit_s: float,
    *,
    name: str,
    hints_at_sandbox: bool,
    stdin: bytes = b"",
) -> list[str]:
    """Return the words that a program prints. `name` stands for the program in errors."""
    out, err = bytearray(), bytearray()
    try:
        async with (
            managed_child(command, stdin=PIPE, stdout=PIPE, stderr=PIPE) as child,
            asyncio.timeout(limit_s),
        ):
            _, total_bytes, _ = await asyncio.gather(
                send_input(child, stdin),
                read_tail(child.stdout, out, OUTPUT_BYTES_MAX),
                read_tail(child.stderr, err, ERROR_BYTES_MAX),
            )
            await child.wait()
    except TimeoutError:
        raise JoinError(f"{name}: timed out after {limit_s:g}s") from None
    except OSError as error:
        raise JoinError(with_sandbox_hint(f"{name}: {error.strerror}")) from error
    if total_bytes > OUTPUT_BYTES_MAX:
        raise JoinError(f"{name}: the list of addresses is longer than {OUTPUT_BYTES_MAX} bytes")
    addresses = out.decode(errors="replace").split()
    if child.returncode or not addresses:
        why = " ".join(err.decode(errors="replace").split()) or "it printed no address"
        failure = f"{name}: exit status {child.returncode}: {why}"
        raise JoinError(with_sandbox_hint(failure) if hints_at_sandbox else failure)
    return addresses


def _query_kubernetes(pods: Pods) -> list[str]:
    """Return the addresses of matching pods from the Kubernetes API server. Blocks."""
    # Imported lazily because most agents do not run in Kubernetes.
    from http.client import HTTPException, HTTPSConnection

    from svcmesh.net.api_connection import AccessError, TlsFiles

    host, port = (os.environ.get(f"KUBERNETES_SERVICE_{name}") for name in ("HOST", "PORT"))
    if not host:
        raise JoinError(
            "provider=k8s: this agent is not running in a Kubernetes pod: use exec= with kubectl "
            "or another program that prints the servers' addresses"
        )
    selectors = {"labelSelector": pods.label_selector, "fieldSelector": pods.field_selector}
    query = urlencode({key: value for key, value in selectors.items() if value})
    path = f"/api/v1/namespaces/{quote(pods.namespace, safe='')}/pods?{query}"
    try:
        token = read_limited(SERVICE_ACCOUNT / "token", CREDENTIAL_FILE).decode().strip()
        tls = TlsFiles(ca_file=str(SERVICE_ACCOUNT / "ca.crt")).context()
        connection = HTTPSConnection(host, int(port or 443), timeout=TIMEOUT_S, context=tls)
        try:
            headers = {"Authorization": f"Bearer {token}", "User-Agent": USER_AGENT}
            connection.request("GET", path, headers=headers)
            answer = connection.getresponse()
            body = answer.read()
        finally:
            connection.close()
        if answer.status != 200:
            status = f"{answer.status} {answer.reason}{_explanation(body)}"
            raise JoinError(f"provider=k8s: the API server returned {status}")
        items = msgspec.json.decode(body, type=_Listed).items
    except (AccessError, OSError, HTTPException, ValueError) as error:
        raise JoinError(f"provider=k8s: {error}") from error
    addresses, problems = _addresses(items, pods)
    if not addresses:
        why = "; ".join(problems) or "no ready pod matches the selectors"
        raise JoinError(f"provider=k8s: {why}")
    if problems:
        logger.warning("provider=k8s: skipped pods: %s", "; ".join(problems))
    return addresses


def _explanation(body: bytes) -> str:
    """Return an error suffix with the message in an API server's error response, or else ""."""
    try:
        message = msgspec.json.decode(body[:ERROR_BYTES_MAX], type=_Failure).message
    except ValueError, RecursionError:
        return ""
    return f": {' '.join(message.split())}" if message else ""


def _addresses(items: Sequence[msgspec.Raw], pods: Pods) -> tuple[list[str], list[str]]:
    """Return the addresses of ready pods, and an error message for each unusable pod."""
    found, problems = [], []
    for item in items:
        try:
            pod = msgspec.json.decode(item, type=_Pod)
        except msgspec.DecodeError as error:
            problems.append(str(error))
            continue
        host = pod.status.host_ip if pods.host_network else pod.status.pod_ip
        if not pod.is_ready or not host:
            continue
        wanted = (pod.metadata.annotations or {}).get(PORT_ANNOTATION, "")
        if not wanted:
            found.append(host)
        elif port := pod.port(wanted, of_host=pods.host_network):
            found.append(join_host_port(host, port))
        else:
            problems.append(
                f"{pod.metadata.name}: {PORT_ANNOTATION}: the pod has no port {wanted!r}"
            )
    return found, problems
