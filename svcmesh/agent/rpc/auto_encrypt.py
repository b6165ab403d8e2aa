"""`auto_encrypt`: servers issue TLS certificates to client agents, which renew them.

A client without a certificate opens an enrollment connection (`net/rpc/security.py`), on which the
server offers only `Enroll` and the RPCs of `enrollment/`. The private key never leaves the client.
`net/tls/client_ca.py` describes what the certificates are valid for.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Mapping, Sequence
from hmac import compare_digest
from random import Random
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from svcmesh.acl.agent_tokens import REPAIR_WITHOUT_SERVERS
from svcmesh.acl.resolver import NOT_FOUND, is_denial
from svcmesh.acl.rpc_methods import NodeRpc
from svcmesh.agent.rpc.rpc import AgentRpc
from svcmesh.agent.rpc.saved_certificate import SavedCertificate
from svcmesh.errors import SvcmeshError
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.lib.loop.threads import import_in_thread
from svcmesh.mesh.serving import MeshEndpoint
from svcmesh.mesh.state import wait_for
from svcmesh.net.rpc import Address, ErrorCode, RpcError, RpcMethods, RpcPool, call_any
from svcmesh.net.rpc.security import NOT_ISSUED, UNKNOWN_TOKEN
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN

if TYPE_CHECKING:
    from svcmesh.net.tls.client_ca import ClientCa
    from svcmesh.store.forwarding.mesh import StoredMesh

logger = logging.getLogger("agent.tls")

CA_FILE: Final = "client-ca.pem"
"""In a server's data directory: the client CA's certificate, without its key."""
NODE_NAME_MAX: Final = 255
SIGN_S: Final = 10.0
CHECK_S: Final = 0.25
"""How often a client checks whether it needs a new certificate."""
RETRY_S_MIN: Final = 0.5
RETRY_S_MAX: Final = 10.0
CA_WAIT_S: Final = 60.0
"""Timeout of each blocking wait for the mesh CA to change."""
RENEW_AT: Final = (0.5, 0.7)
"""The range of a certificate's lifetime in which it is renewed."""
REJECTIONS: Final = ("refused-by-peer", "hung-up", "tls-error")
"""The reasons for a failed connection that can mean that a server rejected the certificate."""


class Issued(Struct, frozen=True, array_like=True):
    """A server's response to a certificate request."""

    certificate: bytes
    ca_id: str
    life_s: float


class Enroll(NodeRpc[Issued], frozen=True):
    """Asks a server for a client agent's certificate."""

    METHOD = "auto_encrypt.sign"

    public_key: bytes
    proof: bytes
    """The public key's signature with the gossip key. Empty if the agent has no such key."""


class CertificateIssuer:
    """Signs client certificates on a server, and makes its RPC listener trust them."""

    def __init__(
        self,
        rpc: AgentRpc,
        store: StoredMesh,
        mesh: MeshEndpoint,
        disk: GroupCommitter,
        *,
        datacenter: str,
        requires_gossip_key: bool,
    ) -> None:
        self._rpc, self._store, self._mesh, self._disk = rpc, store, mesh, disk
        self._datacenter, self._requires_gossip_key = datacenter, requires_gossip_key
        self._secret: str | None = None
        self._ca: ClientCa | None = None
        self.failures: Mapping[str, str] = {}

    @property
    def methods(self) -> RpcMethods:
        """The RPC methods for client agents that connect to request a certificate."""
        return Enroll.handled_by(self._sign)

    async def run(self) -> None:
        """Replace the client CA whenever the mesh CA's key changes, until canceled."""
        await import_in_thread("svcmesh.net.tls.client_ca")
        while True:
            try:
                await self._trust_saved_ca()
                self._current_ca()
                self.failures = {}
            except SvcmeshError as error:
                self.failures = {"auto_encrypt": f"cannot trust client certificates: {error}"}
                await asyncio.sleep(RETRY_S_MAX)
            await wait_for(
                self._store, lambda _: self._stored_secret() != self._secret, wait_s=CA_WAIT_S
            )

    async def _trust_saved_ca(self) -> None:
        """After a restart, trust the last run's client CA until the store has caught up.

        That needs a leader. Until then, the store may have an older CA key, or none.
        """
        from svcmesh.net.tls.cluster_ca import certificates_by_pin

        if not self._store.is_catching_up:
            return
        if saved := self._disk.data_dir.load(CA_FILE, certificates_by_pin):
            self._rpc.trust_client_ca(next(iter(saved.values())))
            self._secret = None
            while self._store.is_catching_up:  # noqa: ASYNC110 -- there is no event for it
                await asyncio.sleep(CHECK_S)

    def _stored_secret(self) -> str:
        authority = self._store.table.authority
        return "" if authority is None else authority.key

    def _current_ca(self) -> ClientCa | None:
        from svcmesh.net.tls.client_ca import ClientCa

        if (secret := self._stored_secret()) != self._secret:
            ca = ClientCa(secret) if secret else None
            self._rpc.trust_client_ca(b"" if ca is None else ca.pem)
            self._disk.save({CA_FILE: None if ca is None else ca.pem})
            self._secret, self._ca = secret, ca
        return self._ca

    async def _sign(self, request: Enroll, _: float) -> Issued:
        node, public_key = request.node, request.public_key
        if not 0 < len(node) <= NODE_NAME_MAX or not node.isprintable():
            raise RpcError(
                ErrorCode.REFUSED, f"node: expected 1 to {NODE_NAME_MAX} printable characters"
            )
        proofs = self._rpc.enrollment_proofs(public_key) if self._requires_gossip_key else ()
        if proofs and not any(compare_digest(request.proof, valid) for valid in proofs):
            raise RpcError(
                ErrorCode.REFUSED, "the request is not signed with the gossip key (encrypt)"
            )
        try:
            life_s = (await self._mesh.authority()).leaf_life_s
            await import_in_thread("svcmesh.net.tls.client_ca")
            if (ca := self._current_ca()) is None:
                raise SvcmeshError("this server does not have the CA's key yet")
            certificate = ca.issue(
                public_key,
                node=node,
                datacenter=self._datacenter,
                life_s=life_s,
                now_utc=time.time(),
            )
        except SvcmeshError as error:
            raise RpcError(ErrorCode.UNSIGNED, str(error)) from error
        logger.info("auto_encrypt: issued a certificate: node=%s", node)
        return Issued(certificate, ca.id, life_s)


class CertificateRenewer:
    """Obtains a client agent's certificate, and replaces it before it expires or once rejected."""

    def __init__(
        self,
        rpc: AgentRpc,
        disk: GroupCommitter,
        servers: Callable[[], Sequence[Address]],
        token: Callable[[], str],
        *,
        node_name: str,
        is_enabled: Callable[[], bool],
        rng: Random,
    ) -> None:
        """Create the renewer. `is_enabled` returns False while Consul servers are authoritative."""
        self._rpc, self._servers, self._token = rpc, servers, token
        self._node_name, self._is_enabled, self._rng = node_name, is_enabled, rng
        self._saved = SavedCertificate(rpc, disk)
        self._issued: Issued | None = None
        """The certificate in use, if it was issued to this process."""
        self._renew_utc = 0.0
        self._rejections_seen = 0
        self.failures: Mapping[str, str] = {}

    async def run(self) -> None:
        """Keep the certificate valid, until canceled."""
        await import_in_thread("svcmesh.net.tls.client_ca")
        retry_s = RETRY_S_MIN
        while True:
            pause_s = CHECK_S
            if not self._is_enabled():
                self._discard()
            elif self._is_due() or self._rejections() > self._rejections_seen:
                if await self._try_renewal():
                    retry_s = RETRY_S_MIN
                elif self._servers():
                    pause_s = retry_s * self._rng.uniform(0.5, 1.0)
                    retry_s = min(2 * retry_s, RETRY_S_MAX)
            await asyncio.sleep(pause_s)

    def _is_due(self) -> bool:
        # The wall clock keeps running while the host is suspended, as the certificate's life does.
        return time.time() >= self._renew_utc

    def _rejections(self) -> int:
        return sum(self._rpc.pool.counters[f"not_connected.{reason}"] for reason in REJECTIONS)

    def _discard(self) -> None:
        """Go back to `cert_file`, for example after a rollback to Consul."""
        self._saved.discard()
        if self._issued is not None:
            self._rpc.use_certificate(b"")
        self._issued, self._renew_utc, self.failures = None, 0.0, {}

    def _may_end_rejections(self, new: Issued) -> bool:
        """Return whether servers that reject the certificate in use may accept `new` instead."""
        from svcmesh.net.tls.client_ca import is_valid_at

        old, now_utc = self._issued, time.time()
        if old is None or old.ca_id != new.ca_id:
            return True
        # A clock was wrong when `old` was issued. Use this host's clock to decide: otherwise, two
        # servers whose clocks disagree would keep replacing each other's certificates.
        return is_valid_at(new.certificate, now_utc) and not is_valid_at(old.certificate, now_utc)

    async def _try_renewal(self) -> bool:
        """Request a certificate. Return True if a new one is in use."""
        from svcmesh.net.tls.client_ca import generate_key

        if not (servers := [*self._servers()]):
            return False
        private_key, public_key = generate_key()
        try:
            issued = await self._request(servers, public_key)
            is_needed = self._is_due() or self._may_end_rejections(issued)
            if is_needed:
                self._rpc.use_certificate(issued.certificate + private_key)
                self._saved.replace(issued.certificate + private_key)
        except SvcmeshError as error:
            if is_denial(error):
                self._saved.discard()
            elif isinstance(error, RpcError) and error.code == ErrorCode.UNSIGNED:
                # The server has accepted the token, so it would issue a certificate if it could.
                self._saved.use()
            self._rpc.pool.certificate_denial = denial = _denial(error)
            advice = ""
            if denial == UNKNOWN_TOKEN:
                advice = f". The agent token does not exist. {REPAIR_WITHOUT_SERVERS}"
            failures = {"auto_encrypt": f"cannot obtain a certificate: {error}"}
            if failures != self.failures:
                # Only the log needs the advice. `doctor` has it under the problem of the token.
                logger.error("auto_encrypt: %s%s", failures["auto_encrypt"], advice)
            self.failures = failures
            return False
        self.failures, self._rejections_seen = {}, self._rejections()
        self._rpc.pool.certificate_denial = ""
        if is_needed:
            action = "obtained a" if self._issued is None else "renewed the"
            logger.info("auto_encrypt: %s certificate: valid_for=%ds", action, issued.life_s)
            self._issued = issued
            self._renew_utc = time.time() + issued.life_s * self._rng.uniform(*RENEW_AT)
        return is_needed

    async def _request(self, servers: list[Address], public_key: bytes) -> Issued:
        """Try the servers in random order, and raise the most specific error if none signs."""
        TOKEN.set(self._token() or ANONYMOUS)
        proof = next(iter(self._rpc.enrollment_proofs(public_key)), b"")
        request = Enroll(self._node_name, public_key, proof)
        self._rng.shuffle(servers)
        pool = RpcPool(policy=self._rpc.enrollment_policy())
        try:
            return await call_any(pool, servers, request, timeout_s=SIGN_S, is_final=is_denial)
        except RpcError:
            raise
        except SvcmeshError as error:
            advice = "the servers need auto_encrypt.allow_tls and a certificate"
            raise SvcmeshError(f"{error} ({advice})") from error
        finally:
            await pool.close()


def _denial(error: SvcmeshError) -> str:
    """Return the reason code for a failed certificate request, or "" if no server responded."""
    if not isinstance(error, RpcError):
        return ""
    return UNKNOWN_TOKEN if NOT_FOUND in error.text else NOT_ISSUED
