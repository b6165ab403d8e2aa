"""Tests an agent's RPC certificate as its peers will, with a TLS handshake in memory."""

import ssl
from contextlib import suppress
from typing import Final

from msgspec import Struct

from svcmesh.net.rpc.security import dns_names, explain_handshake_error
from svcmesh.net.tls.mesh_ca import is_from_mesh_ca

FLIGHTS_MAX: Final = 4
"""Each side's turns in a handshake. TLS 1.2 needs three."""


class TrialHandshake(Struct, frozen=True):
    """Two contexts with the same certificate, each of which verifies what a peer would."""

    client: ssl.SSLContext
    server: ssl.SSLContext
    server_names: tuple[str, ...]
    """The certificate must have one of these names, unless there are none."""
    non_mesh_cas: tuple[str, ...]

    def rejection(self) -> str:
        """Return why a peer would reject the certificate now, or "" if it would not."""
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = self.client.wrap_bio(to_client, to_server)
        server = self.server.wrap_bio(to_server, to_client, server_side=True)
        try:
            for side in (client, server) * FLIGHTS_MAX:
                with suppress(ssl.SSLWantReadError):
                    side.do_handshake()
        except ssl.SSLError as error:
            return explain_handshake_error(error).text
        if self.client.verify_mode is ssl.CERT_NONE:
            return ""
        if self.server_names and set(self.server_names).isdisjoint(dns_names(client.getpeercert())):
            return f"its certificate is not for {' or '.join(self.server_names)}"
        if is_from_mesh_ca(client.get_verified_chain(), self.non_mesh_cas):
            return "its certificate is from the mesh CA, which cannot certify a server"
        return ""
