"""A real Kubernetes API server with etcd, on fixed ports of the loopback interface.

There is no kubelet and no controller, so callers write EndpointSlices and Nodes themselves.
"""

import json
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

from tests.interop.processes import PATIENCE_S, Child, killed_on_exit, require_program, wait_until
from tests.svcmesh.integrations.kubernetes import objects

URL = "https://127.0.0.1:6443"
ETCD_URL = "http://127.0.0.1:2379"


class ApiServer:
    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        self.ca_file, self.token_file = folder / "kubernetes.pem", folder / "kubernetes.token"
        key_file, users_file = folder / "kubernetes.key", folder / "users.csv"
        etcd, server = require_program("etcd"), require_program("kube-apiserver")
        subprocess.run(
            [
                *(require_program("openssl"), "req", "-x509", "-nodes", "-newkey", "ec"),
                *("-pkeyopt", "ec_paramgen_curve:prime256v1", "-subj", "/CN=kubernetes"),
                *("-addext", "subjectAltName=IP:127.0.0.1"),
                *("-keyout", key_file, "-out", self.ca_file),
            ],
            check=True,
            capture_output=True,
        )
        users_file.write_text("admin,admin,1,system:masters\n")
        self.token_file.write_text("admin")
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(self.ca_file)
        command = [
            *(etcd, f"--data-dir={folder}/etcd", "--unsafe-no-fsync"),
            *(f"--listen-client-urls={ETCD_URL}", f"--advertise-client-urls={ETCD_URL}"),
            "--listen-peer-urls=http://127.0.0.1:2380",
        ]
        cleanup.enter_context(killed_on_exit(Child(command, folder / "etcd.log")))
        command = [
            *(server, f"--etcd-servers={ETCD_URL}", "--bind-address=127.0.0.1"),
            *("--advertise-address=192.0.2.1", "--service-cluster-ip-range=10.96.0.0/16"),
            *(f"--tls-cert-file={self.ca_file}", f"--tls-private-key-file={key_file}"),
            *(f"--token-auth-file={users_file}", "--authorization-mode=RBAC"),
            f"--service-account-key-file={self.ca_file}",
            f"--service-account-signing-key-file={key_file}",
            "--service-account-issuer=https://kubernetes.invalid",
        ]
        self.child = Child(command, folder / "kube-apiserver.log")
        cleanup.enter_context(killed_on_exit(self.child))
        self.wait_until_up()
        self.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}})

    def wait_until_up(self) -> None:
        wait_until(lambda: self.request("/api/v1/namespaces/default"), what=self.child.output)
        wait_until(lambda: self._send("/readyz", "GET", None, ""), what=self.child.output)

    @property
    def settings(self) -> dict[str, str]:
        """The `kubernetes` block of an agent that runs outside the cluster, without its name."""
        return {"server": URL, "ca_file": str(self.ca_file), "token_file": str(self.token_file)}

    def request(self, path: str, method: str = "GET", body: object = None) -> Any:  # JSON
        data = None if body is None else json.dumps(body).encode()
        return json.loads(self._send(path, method, data, "application/json"))

    def apply(self, body: dict[str, Any], *, yaml: str = "", subresource: str = "") -> Any:  # JSON
        """Create or replace an object. If `yaml` is given, `body` only has to identify it."""
        path = f"{path_of(body)}{subresource}?fieldManager=test&force=true&fieldValidation=Strict"
        data = (yaml or json.dumps(body)).encode()
        return json.loads(self._send(path, "PATCH", data, "application/apply-patch+yaml"))

    def publish(self, name: str, *endpoints: dict[str, Any]) -> None:
        """Create an annotated Service in the namespace `shop`, with one EndpointSlice."""
        self.apply(objects.service(name, name=name))
        self.apply(objects.endpoint_slice(name, *endpoints))

    def _send(self, path: str, method: str, data: bytes | None, content_type: str) -> bytes:
        headers = {"Authorization": "Bearer admin", "Content-Type": content_type}
        connection = HTTPSConnection("127.0.0.1", 6443, timeout=PATIENCE_S, context=self._tls)
        with closing(connection):
            connection.request(method, path, data, headers)
            response = connection.getresponse()
            content = response.read()
        if response.status >= 400:
            raise OSError(f"{method} {path}: {response.status} {content.decode()}")
        return content


def path_of(body: dict[str, Any]) -> str:
    version, metadata = body["apiVersion"], body["metadata"]
    namespace = f"/namespaces/{metadata['namespace']}" if "namespace" in metadata else ""
    root = "/apis" if "/" in version else "/api"
    return f"{root}/{version}{namespace}/{body['kind'].lower()}s/{metadata['name']}"


@contextmanager
def api_server(folder: Path) -> Iterator[ApiServer]:
    with ExitStack() as cleanup:
        yield ApiServer(folder, cleanup)
