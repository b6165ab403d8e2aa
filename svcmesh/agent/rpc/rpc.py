"""Sets up the agent's RPC client pool and server, with TLS and server authentication."""

import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from hmac import new as hmac
from math import inf
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from svcmesh.acl.resolver import AclResolver
from svcmesh.agent.reload.reloading import CurrentConfig
from svcmesh.agent.rpc.rpc_authorization import authorized_methods
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.lan.servers import Servers
from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import tls_settings
from svcmesh.errors import ConfigError
from svcmesh.lib.loop.threads import in_thread
from svcmesh.net.rpc import IncomingTlsPolicy, OutgoingTlsPolicy, RpcMethods, RpcPool, RpcServer
from svcmesh.net.rpc.cluster_check import ClusterCheck
from svcmesh.net.tls.contexts import Contexts, TlsMaterial
from svcmesh.net.tls.reload_check import check_reload
from svcmesh.store.server.status import GetRaftStatus

MEMORY_DIRECTORY: Final = Path("/dev/shm")  # noqa: S108 -- only for files with random names

_ENROLLMENT_PURPOSE: Final = b"svcmesh auto_encrypt: "


class AgentRpc:
    """The agent's outgoing RPC connection pool and, after `create_server`, its RPC server."""

    server: RpcServer

    def __init__(
        self, current: CurrentConfig, tls: TlsMaterial, pool: GossipPool, servers: Servers
    ) -> None:
        self._current, self._tls, self._servers = current, tls, servers
        self._cluster_check = _cluster_check(current.config, servers)
        self._authenticator = ServerAuthenticator(
            lambda: () if pool.keys is None else pool.keys.keys,
            can_all_prove=lambda: (
                current.config.acl.enabled and current.config.encrypt_verify_incoming
            ),
        )
        self._gossip = pool
        self._client_ca = b""
        """On a server, the CA of `auto_encrypt` in PEM. Empty if there is none."""
        self._issued = b""
        """On a client agent, the certificate and key from `auto_encrypt` in PEM, or empty."""
        self.pool = RpcPool(policy=self._dial_rules())
        settings = current.config.tls
        self.pool.awaits_certificate = (
            settings.requests_certificate and not settings.internal_rpc.cert_file
        )

    def create_server(
        self, offers: RpcMethods, enrollment: RpcMethods, resolver: AclResolver | None
    ) -> None:
        """Create the RPC server for the methods in `offers`, authorized by `resolver`.

        `enrollment` has the methods for hosts that have no certificate yet.
        """
        self.server = RpcServer(
            authorized_methods(offers, resolver),
            enrollment_methods=authorized_methods(enrollment, resolver),
            policy=self._accept_rules(),
        )

    def trust_client_ca(self, pem: bytes) -> None:
        """Accept client certificates from this CA, instead of any previous one.

        Raises:
            ConfigError: The TLS files cannot be read.
        """
        self._client_ca = pem
        self.server.reconfigure(self._accept_rules())

    def use_certificate(self, pem: bytes) -> None:
        """Present this certificate and key to servers. If `pem` is empty, use `cert_file`.

        Raises:
            ConfigError: The certificate is unusable. The previous one stays in use.
        """
        self.pool.reconfigure(self._dial_rules(pem))
        self._issued, self.pool.awaits_certificate = pem, False
        self.pool.renews_certificate = bool(pem)

    def enrollment_policy(self) -> OutgoingTlsPolicy:
        """Return the policy for requesting a certificate, which verifies servers as usual."""
        return replace(self._outgoing_policy(), is_enrollment=True, expires_utc=inf)

    def enrollment_proofs(self, public_key: bytes) -> list[bytes]:
        """Sign a certificate request with each gossip key, the primary one first."""
        keys = () if self._gossip.keys is None else self._gossip.keys.keys
        return [hmac(key, _ENROLLMENT_PURPOSE + public_key, sha256).digest() for key in keys]

    async def prepare(self, config: AgentConfig) -> Contexts:
        """Load the certificates of a new configuration without activating them.

        Raises:
            ConfigError: They are unusable, or would cut this agent off.
        """
        settings, servers = tls_settings(config), self._servers.addresses()
        prepared = await in_thread(partial(self._tls.prepare, settings))
        await check_reload(self._tls, settings, prepared, servers, uses_cert_file=not self._issued)
        return prepared

    def apply_tls(self, config: AgentConfig, prepared: Contexts) -> Sequence[str]:
        """Activate prepared TLS contexts. Return log lines for the certificates if they changed."""
        if not self._tls.apply(tls_settings(config), prepared):
            return ()
        self.pool.reconfigure(self._dial_rules(self._issued))
        self.server.reconfigure(self._accept_rules())
        return [f"certificate in use: {cert}" for cert in self._tls.certificates]

    def _outgoing_policy(self) -> OutgoingTlsPolicy:
        return replace(self._tls.outgoing_policy(), cluster_check=self._cluster_check)

    def _dial_rules(self, issued: bytes = b"") -> OutgoingTlsPolicy:
        rules, is_server = self._outgoing_policy(), self._current.config.server
        if issued:
            context = self._tls.rpc_context(
                ssl.PROTOCOL_TLS_CLIENT, verifies=True, has_certificate=False
            )
            _load_certificate(context, issued, self._current.config.data_dir)
            return replace(rules, tls=context, expires_utc=inf)
        return replace(rules, prove=self._authenticator.answer) if is_server else rules

    def _accept_rules(self) -> IncomingTlsPolicy:
        rules = self._tls.incoming_policy()
        if self._current.config.tls.issues_certificates and rules.tls is not None:
            build = partial(self._tls.rpc_context, ssl.PROTOCOL_TLS_SERVER)
            rules = replace(rules, enrollment_tls=build(verifies=False))
            if self._client_ca and rules.requires_tls:
                context = build(verifies=True)
                client_ca = ssl.PEM_cert_to_DER_cert(self._client_ca.decode())
                context.load_verify_locations(cadata=client_ca)
                rules = replace(rules, tls=context, client_ca=client_ca)
        # A server without ACLs must recognize client agents too. It would otherwise forward their
        # calls as its own to a leader that has ACLs.
        return replace(rules, proofs=self._authenticator.expected)


def _cluster_check(config: AgentConfig, servers: Servers) -> ClusterCheck | None:
    if config.dev:
        # Each development agent founds its own cluster, and they must be able to join each other.
        return None
    # To bootstrap or recover, a server must be able to find out that a peer has lost its data.
    probes = frozenset([GetRaftStatus.METHOD] if config.server else [])
    return ClusterCheck(partial(servers.is_unrelated, own_name=config.node_name), probes)


def _load_certificate(context: ssl.SSLContext, pem: bytes, data_dir: Path | None) -> None:
    """Load a certificate and its key through a temporary file, which `ssl` requires.

    The file is in memory if possible, so that a full disk does not cut the agent off from the
    servers. Only the agent's user can read it.
    """
    from tempfile import NamedTemporaryFile

    def load(directory: Path | None) -> None:
        with NamedTemporaryFile(dir=directory) as file:
            file.write(pem)
            file.flush()
            context.load_cert_chain(file.name)

    with suppress(OSError):
        load(MEMORY_DIRECTORY)
        return
    try:
        load(data_dir)
    except OSError as error:
        raise ConfigError(f"cannot load the issued certificate: {error}") from error


# Servers without certificates authenticate each other with the gossip key.
#
# The connecting server answers a one-time challenge with an HMAC that requires the key. Any member
# of the gossip pool could therefore impersonate a server. Certificates are stronger.
#
# A server without a key sends an empty response, and a client agent sends none. That tells them
# apart even while no proof can be required.

_PURPOSE: Final = b"svcmesh server: "


class ServerAuthenticator:
    """Challenge-response authentication of servers, based on the gossip encryption keys.

    `keys` returns the gossip keys, with the primary key first.
    """

    def __init__(
        self, keys: Callable[[], Sequence[bytes]], *, can_all_prove: Callable[[], bool]
    ) -> None:
        """Create the authenticator.

        Authentication is required only while `can_all_prove` returns True. It returns False while a
        server may still lack the gossip key.
        """
        self._keys, self._can_all_prove = keys, can_all_prove

    def answer(self, challenge: str) -> str:
        """Return the response to `challenge` using the primary key, or "" if there is no key."""
        return next((_sign(key, challenge) for key in self._keys()), "")

    def expected(self, challenge: str) -> list[str]:
        """Return the valid responses, one per key. An empty list means that any is valid."""
        if not self._can_all_prove():
            return []
        return [_sign(key, challenge) for key in self._keys()]


def _sign(key: bytes, challenge: str) -> str:
    return hmac(key, _PURPOSE + challenge.encode(), sha256).hexdigest()
