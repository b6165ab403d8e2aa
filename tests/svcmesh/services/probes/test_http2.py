"""How gRPC and HTTP/2 ping checks treat each frame that a server can send (RFC 9113)."""

import pytest
from hpack import Decoder, Encoder

from svcmesh.services.probes.grpc import GrpcProbe
from svcmesh.services.probes.grpc_call import RESPONSE_BYTES_MAX
from svcmesh.services.probes.h2ping import H2PingProbe
from svcmesh.services.probes.h2ping_exchange import PAYLOAD, READ_BYTES_MAX
from tests.svcmesh.services.probes.scripted import CLOSE, play

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, UNKNOWN = 0, 1, 3, 4, 6, 7, 99
ACK, END_STREAM, END_HEADERS = 1, 1, 4
INTERNAL_ERROR, REFUSED_STREAM = 2, 7
FRAME_BYTES_MAX = 16384
PREFACE_BYTES = 24
SERVING = b"\0\0\0\0\2\x08\1"
GRPC = GrpcProbe("app.test:1")


def frame(kind, payload=b"", *, flags=0, stream=0):
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def headers(fields, flags=0):
    return frame(HEADERS, Encoder().encode(fields), flags=END_HEADERS | flags, stream=1)


def goaway(last_stream, error=0):
    return frame(GOAWAY, last_stream.to_bytes(4) + error.to_bytes(4))


def reset(error):
    return frame(RST_STREAM, error.to_bytes(4), stream=1)


def response(body=SERVING, code="0"):
    parts = (body[at : at + FRAME_BYTES_MAX] for at in range(0, len(body), FRAME_BYTES_MAX))
    data = (frame(DATA, part, stream=1) for part in parts)
    return [headers({":status": "200"}), *data, headers({"grpc-status": code}, END_STREAM)]


def sent_payloads(outcome):
    """Return the payload of the client's last frame of each type."""
    rest, payloads = outcome.connections[0].sent[PREFACE_BYTES:], {}
    while rest:
        end = 9 + int.from_bytes(rest[:3])
        payloads[rest[3]], rest = rest[9:end], rest[end:]
    return payloads


@pytest.mark.parametrize(
    ("script", "output"),
    [
        (response(), "success"),
        ([bytes([byte]) for byte in b"".join(response())], "success"),
        ([goaway(1), *response()], "success"),
        (response(SERVING.ljust(RESPONSE_BYTES_MAX)), "success"),
        (response(SERVING.ljust(RESPONSE_BYTES_MAX + 1)), "ResourceExhausted"),
        pytest.param(response(b"\0\0\0\0\2\x08\2"), "didn't report", id="not serving"),
        pytest.param(response(b"\1\0\0\0\2\x08\1"), "didn't report", id="compressed"),
        pytest.param(response(b"\0\0\0\0\2\x10\1"), "didn't report", id="other field"),
        (response(code="16"), "Unauthenticated"),
        (response(code="17"), "Code(17)"),
        (response(code="x"), "Unknown"),
        (response(code="²"), "Unknown"),
        ([headers({":status": "502"}, END_STREAM)], "from server: 502"),
        ([reset(INTERNAL_ERROR)], "RST_STREAM"),
        ([b"HTTP/1.1 400 Bad Request"], "connection closed"),
        ([*response()[:-1], CLOSE], "connection closed"),
    ],
)
def test_grpc_check_passes_only_for_a_complete_serving_response(script, output):
    outcome = play(GRPC, script)
    assert output in outcome.output
    assert (outcome.status == "passing") is (output == "success")


@pytest.mark.parametrize("refusal", [[goaway(0)], [reset(REFUSED_STREAM)]])
def test_unprocessed_call_is_retried_once(refusal):
    assert play(GRPC, refusal, response()).status == "passing"
    assert play(GRPC, refusal, refusal).status == "critical"


@pytest.mark.parametrize(
    ("probe", "timeout_s", "expected"),
    [
        (GrpcProbe(":1/db", tls_server_name="other"), 2, ["http", "localhost:1", "2000m"]),
        (GrpcProbe("app.test:1/db", uses_tls=True), 1e6, ["https", "app.test:1", "99999999m"]),
    ],
)
def test_call_names_its_target_and_its_deadline(probe, timeout_s, expected):
    payloads = sent_payloads(play(probe, [CLOSE], timeout_s=timeout_s))
    fields = dict(Decoder().decode(payloads[HEADERS]))
    assert [fields[name] for name in (":scheme", ":authority", "grpc-timeout")] == expected
    assert payloads[DATA] == b"\0\0\0\0\4\x0a\2db"


@pytest.mark.parametrize("probe", [GRPC, H2PingProbe("app.test:1")])
def test_client_speaks_first_and_acknowledges_the_settings(probe):
    (silent,) = play(probe, []).connections
    (talking,) = play(probe, [frame(SETTINGS)]).connections
    assert silent.sent.startswith(b"PRI * HTTP/2.0")
    assert talking.sent == silent.sent + frame(SETTINGS, flags=ACK)


PONG = frame(PING, PAYLOAD, flags=ACK)
FILLER = [frame(UNKNOWN, bytes(READ_BYTES_MAX // 4 - 9))] * 4


@pytest.mark.parametrize(
    ("script", "output"),
    [
        ([goaway(0), PONG], "successful"),
        ([*FILLER, PONG], "successful"),
        ([*FILLER, frame(UNKNOWN), PONG], "no acknowledgment"),
        ([goaway(0, INTERNAL_ERROR), PONG], "GOAWAY"),
        ([frame(PING, PAYLOAD), CLOSE], "closed"),
        ([frame(PING, bytes(8), flags=ACK), CLOSE], "closed"),
        ([b"HTTP/1.1 400 Bad Request"], "not valid HTTP/2"),
    ],
)
def test_ping_passes_only_for_its_own_acknowledgment(script, output):
    outcome = play(H2PingProbe("app.test:1"), script)
    assert output in outcome.output
    assert (outcome.status == "passing") is (output == "successful")
