"""A server in this process that accepts join tokens, with the settings of `svcmesh init`."""

import asyncio
import json
import ssl
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request

from cli.commands.init.host import new_secret
from cli.errors import ApiError
from svcmesh.acl.join_tokens import JoinToken
from svcmesh.agent.agent import Agent
from svcmesh.agent.enrollment.messages import Grant, Join
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.net.rpc import OutgoingTlsPolicy, RpcPool
from svcmesh.net.tls.certificates import CertificatePair
from svcmesh.net.tls.cluster_ca import create_cluster_ca
from tests.interop.processes import fetch
from tests.support.networks import OWN_ADDRESS
from tests.support.patience import until

MANAGEMENT = "0b6f7f0c-3c0e-4f6b-8a51-7d2c9e4b1a33"
LAN_KEY, WAN_KEY = b"l" * 32, b"w" * 32


@dataclass
class Server:
    agent: Agent
    ca: CertificatePair
    folder: Path

    async def http(self, method: str, path: str, body: Any = "", token: str = MANAGEMENT) -> Any:
        content = (body if isinstance(body, str) else json.dumps(body)).encode() or None
        url, headers = f"http://{OWN_ADDRESS}:8500{path}", {"X-Consul-Token": token}
        try:
            response = await asyncio.to_thread(fetch, Request(url, content, headers, method=method))
        except HTTPError as error:
            raise ApiError(f"{error.code} {error.read().decode()}") from None
        return response if path == "/v1/snapshot" else json.loads(response or "null")

    async def token(self, role: str, **fields: object) -> JoinToken:
        created = await self.http("PUT", "/v1/acl/join-token", {"Role": role, **fields})
        return JoinToken.parse(created["Token"])

    async def join(self, token: JoinToken, name: str, secret: str | None = None) -> Grant:
        """Send `Join` on an enrollment connection, without the checks of `svcmesh init`."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        pool = RpcPool(policy=OutgoingTlsPolicy(tls=context, is_enrollment=True))
        secret = new_secret() if secret is None else secret
        request = Join(token.id, token.secret, token.role, name, secret)
        try:
            return await pool.call((OWN_ADDRESS, 8300), request, timeout_s=30)
        finally:
            pool.drop((OWN_ADDRESS, 8300))
            await pool.close()

    async def reload(self, **changes: object) -> None:
        (self.folder / "changes.json").write_text(json.dumps(changes))
        await self.agent.parts.reloading.reload()


@asynccontextmanager
async def running_server(folder: Path, **changes: object) -> AsyncIterator[Server]:
    ca = create_cluster_ca()
    # Operators sometimes keep a certificate and its key in one file.
    (folder / "ca.pem").write_bytes(ca.certificate + ca.key)
    (folder / "ca-key.pem").write_bytes(ca.key)
    settings = {
        "node_name": "s1",
        "server": True,
        "bootstrap": True,
        "data_dir": str(folder / "data"),
        "bind_addr": OWN_ADDRESS,
        "client_addr": OWN_ADDRESS,
        "ports": {"dns": -1},
        "encrypt": b64encode(LAN_KEY).decode(),
        "encrypt_wan": b64encode(WAN_KEY).decode(),
        "ca_file": str(folder / "ca.pem"),
        "ca_key_file": str(folder / "ca-key.pem"),
        "verify_incoming": True,
        "verify_server_hostname": True,
        "auto_encrypt": {"allow_tls": True},
        "acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": MANAGEMENT}},
    }
    (folder / "agent.json").write_text(json.dumps(settings | changes))
    config = load_config({}, [folder])
    agent = Agent(config, DataDir(config.data_dir))
    try:
        await agent.start()
        assert agent.parts.store.tokens is not None
        await until(lambda: agent.parts.store.tokens.known(MANAGEMENT))  # type: ignore[union-attr]
        yield Server(agent, ca, folder)
    finally:
        await agent.close()
