"""Agent-to-agent calls: framed msgpack over TCP or TLS, many at once on one connection.

A frame is a length (u32, big-endian) and a msgpack array:

| first | rest | what |
| --- | --- | --- |
| 0 | id, method, body, milliseconds left | a call; the deadline travels with it |
| 1 | id, body | its answer |
| 2 | id, code, text | its error |
| 3 | method, body | a note that nobody answers and that may be lost |
| 4 | word, text | about the connection itself, below |

Who was dialled says `ready` when it has taken the connection, or `refused` and why; before that no
call is sent, so a call that meets a refusal, by TLS too, has certainly not been done. `leaving`: no
new calls, please, on this connection; those under way are answered. `token`: whom the calls after
it are made for. `server` answers the text of `ready` as only who has the gossip key can, or a
server's certificate in its place: without, what is for servers is refused, if access control asks
for it. Words that are not known are passed over. Who dials without TLS opens
with `hello`: that first byte (a frame's length is below 2^25) tells it from TLS, whose records
begin with 22, so one port serves both while a cluster changes over.

Either side could call the other; among agents it is who dialled. Bodies are what msgpack carries;
methods check them.
"""

from svcmesh.net.rpc.connection import Bounds, Connection
from svcmesh.net.rpc.errors import (
    OutcomeUnknownError,
    RpcClosedError,
    RpcError,
    RpcRefusedError,
    RpcTimeoutError,
)
from svcmesh.net.rpc.frames import Body
from svcmesh.net.rpc.pool import Address, RpcPool
from svcmesh.net.rpc.security import IncomingTlsPolicy, OutgoingTlsPolicy
from svcmesh.net.rpc.server import Callers, RpcServer
from svcmesh.net.rpc.serving import Methods, seconds_untrusted

__all__ = [
    "Address",
    "Body",
    "Bounds",
    "Callers",
    "Connection",
    "IncomingTlsPolicy",
    "Methods",
    "OutcomeUnknownError",
    "OutgoingTlsPolicy",
    "RpcClosedError",
    "RpcError",
    "RpcPool",
    "RpcRefusedError",
    "RpcServer",
    "RpcTimeoutError",
    "seconds_untrusted",
]
