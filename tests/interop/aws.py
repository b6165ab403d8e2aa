"""Stand-ins for AWS on loopback: moto's EC2 server, and a mock of the instance metadata service.

They run in a network namespace that has only loopback, so nothing can reach the real services.
"""

import contextlib
import json
import os
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from botocore.session import Session

from tests.interop.processes import Child, fetch, killed_on_exit, wait_until
from tests.support.networks import temporary_network

REGION = "eu-west-1"
EC2_PORT, METADATA_PORT = 5000, 5001
EC2_URL = f"http://127.0.0.1:{EC2_PORT}"
ROLE_KEY_ID, ROLE_SECRET, ROLE_TOKEN = "ASIAROLE", "role-secret-key", "role-session-token"


class Handler(BaseHTTPRequestHandler):
    def respond(self, status, text=""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


class Metadata(Handler):
    """Serves `server.documents` by path, and requires a session token, as IMDSv2 does."""

    def do_PUT(self):
        self.respond(200, "token")

    def do_GET(self):
        text = self.server.documents.get(self.path.removeprefix("/latest/meta-data/").rstrip("/"))
        if self.headers["X-aws-ec2-metadata-token"] != "token":
            self.respond(401)
        else:
            self.respond(404 if text is None else 200, text or "")


@contextlib.contextmanager
def serving(port, handler, tls=None):
    with ThreadingHTTPServer(("127.0.0.1", port), handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@contextlib.contextmanager
def ec2_host():
    """Make this thread and its children look like an instance with a role. Yield its metadata."""
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")
    with (
        temporary_network(),
        pytest.MonkeyPatch.context() as patch,
        serving(METADATA_PORT, Metadata) as server,
    ):
        for name in list(os.environ):
            if name.startswith("AWS_") or name.lower().endswith("_proxy"):
                patch.delenv(name)
        for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"):
            patch.setenv(name, os.devnull)
        patch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", f"http://127.0.0.1:{METADATA_PORT}")
        patch.setenv("AWS_ENDPOINT_URL", EC2_URL)
        credentials = {"AccessKeyId": ROLE_KEY_ID, "SecretAccessKey": ROLE_SECRET}
        credentials |= {"Token": ROLE_TOKEN, "Expiration": "2099-01-01T00:00:00Z"}
        server.documents = {
            "placement/availability-zone": f"{REGION}a",
            "iam/security-credentials": "svcmesh",
            "iam/security-credentials/svcmesh": json.dumps(credentials),
        }
        yield server.documents


@contextlib.contextmanager
def moto_server(folder):
    """Run moto's EC2 API. Call this inside `ec2_host`."""
    command = ["env", "MOTO_EC2_LOAD_DEFAULT_AMIS=false", sys.executable, "-m", "moto.server"]
    server = Child([*command, "-H127.0.0.1", f"-p{EC2_PORT}"], folder / "moto.log")
    with killed_on_exit(server):
        wait_until(lambda: fetch(f"{EC2_URL}/moto-api/"), what=server.output)
        yield


def launch(address, role, *, region=REGION, is_stopped=False):
    """Create an instance in moto, with a private address and the tag `role`."""
    with contextlib.closing(Session().create_client("ec2", region_name=region)) as ec2:
        tags = [{"ResourceType": "instance", "Tags": [{"Key": "role", "Value": role}]}]
        (instance,) = ec2.run_instances(
            ImageId="ami-0",
            MinCount=1,
            MaxCount=1,
            PrivateIpAddress=address,
            TagSpecifications=tags,
        )["Instances"]
        if is_stopped:
            ec2.stop_instances(InstanceIds=[instance["InstanceId"]])
