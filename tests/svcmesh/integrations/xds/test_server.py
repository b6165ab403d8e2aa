"""The xDS server's listeners."""

import asyncio
import ssl
from pathlib import Path

from svcmesh.config import load_config
from svcmesh.config.net_settings import tls_settings
from svcmesh.integrations.xds.proxies import Proxies
from svcmesh.integrations.xds.server import XdsServer
from svcmesh.net.tls.contexts import TlsMaterial
from svcmesh.telemetry.metrics import Metrics
from tests.support.builders import new_connection_limiter, new_instances
from tests.support.networks import OWN_ADDRESS as ADDRESS
from tests.support.patience import until
from tests.svcmesh.agent.xds_client import XdsClient
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.integrations.xds.service_endpoints import following
from tests.svcmesh.net.tls.certificates import make_certificate


async def test_clients_may_connect_by_tls(tmp_path: Path) -> None:
    make_certificate(tmp_path, "ca")
    make_certificate(tmp_path, "agent", issuer="ca")
    hcl = f"""
        cert_file = "{tmp_path}/agent.pem"
        key_file = "{tmp_path}/agent.key"
        ports {{ grpc_tls = 8503 }}
    """
    config = load_config({"dev": True, "client": ADDRESS, "hcl": (hcl,)}, [])
    context = ssl.create_default_context(cafile=str(tmp_path / "ca.pem"))
    context.check_hostname = False
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.set_alpn_protocols(["h2"])
    agent = FakeAgent()
    instances = new_instances(config, agent.view, None, agent.readiness, agent.queries)
    subject = XdsServer(
        config,
        following(),
        Metrics(dict, now_utc=0.0),
        new_connection_limiter(),
        TlsMaterial(tls_settings(config)).grpc,
        Proxies(agent.local.running, agent.view, agent.mesh, None, instances, node_name="n1"),
        agent.readiness,
    )
    await subject.start()
    transport, client = await asyncio.get_running_loop().create_connection(
        lambda: XdsClient("web"), ADDRESS, 8503, ssl=context
    )
    await until(lambda: b"10.0.0.1" in client.received)
    assert transport.get_extra_info("ssl_object").selected_alpn_protocol() == "h2"
    transport.abort()
    await subject.close()
