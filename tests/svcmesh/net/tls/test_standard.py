"""TLS verifies its peers in the same way after another package has replaced `ssl.SSLContext`."""

import os
import ssl
import subprocess
import sys

import pytest
import truststore

from svcmesh.net.api_connection import TlsFiles
from svcmesh.net.tls.standard import StandardContext
from tests.support.patience import DEADLINE_S
from tests.support.sampling import sampled
from tests.svcmesh.client.fakes import AgentThread
from tests.svcmesh.net.tls.authorities import Issuer
from tests.svcmesh.net.tls.handshakes import accepts

PROGRAM = """
import socket, ssl, sys, truststore

address, right_ca, wrong_ca, *steps = sys.argv[1:]
CASES = (right_ca, "agent.test"), (right_ca, "other.test"), (wrong_ca, "agent.test")
inject, extract = truststore.inject_into_ssl, truststore.extract_from_ssl

def gevent():
    from gevent import monkey
    monkey.patch_all()

def check(connect):
    from svcmesh.client import TlsFiles
    for number, (ca, name) in enumerate(CASES):
        try:
            connect(TlsFiles(ca_file=ca, server_name=name))
        except Exception as error:
            assert number and "CERTIFICATE_VERIFY_FAILED" in str(error), error
        else:
            assert not number, f"accepted {ca} and {name}"

def request():
    from svcmesh.client import Client
    def connect(tls):
        with Client(f"https://{address}", tls=tls) as client:
            client.services()
    check(connect)

def wrap():
    def connect(tls):
        with socket.create_connection(address.split(":")) as sock:
            tls.context().wrap_socket(sock, server_hostname=tls.server_name).close()
    check(connect)

for step in steps:
    globals()[step]()
"""
ORDERS = [
    "inject request wrap extract request wrap",
    "request inject request wrap",
    "gevent request inject request",
]


@pytest.mark.parametrize("order", sampled(ORDERS, quick=1))
def test_client_accepts_only_its_ca_file_and_host_name(tmp_path, order):
    right, wrong = Issuer(tmp_path, "right"), Issuer(tmp_path, "wrong")
    agent = AgentThread()
    agent.stop()
    agent.do(lambda: agent.fake.start(tls=right.server("agent.test")))
    arguments = [agent.fake.address, right.file, wrong.file, *order.split()]
    try:
        result = subprocess.run(
            [sys.executable, "-c", PROGRAM, *arguments],
            # The system trusts the agent's CA, which must not help a client with another CA file.
            env=os.environ | {"SSL_CERT_FILE": str(right.file)},
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
        )
    finally:
        agent.stop()
        agent.end()
    assert result.returncode == 0, result.stderr


def test_existing_context_is_an_instance_of_a_later_replacement(tmp_path, monkeypatch):
    issuer = Issuer(tmp_path, "ca")
    context, server = TlsFiles(ca_file=str(issuer.file)).context(), issuer.server("agent.test")
    monkeypatch.setattr(ssl, "SSLContext", truststore.SSLContext)
    assert isinstance(context, ssl.SSLContext)
    assert accepts(context, server, "agent.test")
    assert not accepts(context, server, "other.test")


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("verify_mode", ssl.CERT_REQUIRED),
        ("verify_flags", ssl.VERIFY_X509_PARTIAL_CHAIN),
        ("options", ssl.OP_NO_TICKET),
        ("minimum_version", ssl.TLSVersion.TLSv1_3),
        ("maximum_version", ssl.TLSVersion.TLSv1_2),
    ],
)
def test_setting_keeps_its_enum_type_after_a_replacement(monkeypatch, name, value):
    monkeypatch.setattr(ssl, "SSLContext", truststore.SSLContext)
    context = StandardContext(ssl.PROTOCOL_TLS_SERVER)
    setattr(context, name, value)
    assert getattr(context, name) is value


def test_no_source_file_creates_a_context_from_the_replaceable_class(pytestconfig):
    root = pytestconfig.rootpath
    sources = [*root.glob("svcmesh/**/*.py"), *root.glob("cli/**/*.py")]
    calls = b"SSLContext(", b"create_default_context(", b"(ssl.SSLContext):"
    assert sources
    assert [one for one in sources if any(call in one.read_bytes() for call in calls)] == []
