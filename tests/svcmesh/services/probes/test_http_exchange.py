"""What an HTTP check sends after a redirect, and when it stops reading a response."""

import gzip

import pytest

from svcmesh.services.probes.http import HttpProbe
from svcmesh.services.probes.http_body import DECOMPRESSED_BYTES_MAX, READS_MAX, TAIL_BYTES_MAX
from svcmesh.services.probes.http_exchange import BODY_SHARE, REDIRECTS_MAX
from svcmesh.services.probes.http_reader import CheckResponse
from tests.svcmesh.services.probes.probing import http
from tests.svcmesh.services.probes.scripted import CLOSE, TIMEOUT_S, play

URL = "http://app.test/"
MIB = 1024 * 1024
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
START = b"HTTP/1.1 200 OK\r\n"


def status(code):
    return [http(f"{code} X")]


def redirect(location, code=302):
    """Return the script of a redirect whose body never ends."""
    return [f"HTTP/1.1 {code} X\r\n".encode(), f"Location: {location}\r\n\r\n".encode()]


def sent(outcome, name):
    """Return the values of a header in the last request."""
    lines = outcome.connections[-1].sent.decode().splitlines()
    return [line.partition(": ")[2] for line in lines if line.lower().startswith(f"{name}:")]


@pytest.mark.parametrize(
    ("code", "expected"),
    [(101, "critical"), (200, "passing"), (299, "passing"), (300, "critical"), (429, "warning")],
)
def test_only_2xx_passes(code, expected):
    assert play(HttpProbe(URL), status(code)).status == expected


@pytest.mark.parametrize(
    ("url", "address", "tls", "host"),
    [
        ("http://App.test", "App.test:80", None, "App.test"),
        ("HTTPS://app%2Etest", "app.test:443", "TLS", "app.test"),
        ("http://:81", ":81", None, ":81"),
        ("http://[fe80::1%25eth0]:81", "[fe80::1%eth0]:81", None, "[fe80::1]:81"),
    ],
)
def test_url_determines_the_address_and_the_host_header(url, address, tls, host):
    outcome = play(HttpProbe(url), status(200))
    (connection,) = outcome.connections
    assert (connection.address, connection.tls, sent(outcome, "host")) == (address, tls, [host])
    assert connection.sent.startswith(b"GET / HTTP/1.1\r\n")
    assert (sent(outcome, "authorization"), HttpProbe(url).problem()) == ([], "")


@pytest.mark.parametrize(
    ("fields", "name", "values"),
    [
        ({}, "content-length", []),
        ({"body": "{}"}, "content-length", ["2"]),
        ({"method": "PUT"}, "content-length", ["0"]),
        ({"header": (("Content-Length", ("5",)),)}, "content-length", ["0"]),
        ({"header": (("Host", ("a", "b")),)}, "host", ["a"]),
        ({"header": (("Host", ("",)),)}, "host", ["app.test"]),
        ({"header": (("Accept", ("a", "", "b")),)}, "accept", ["a", "", "b"]),
    ],
)
def test_definition_cannot_break_the_framing_of_the_request(fields, name, values):
    assert sent(play(HttpProbe(URL, **fields), status(200)), name) == values


@pytest.mark.parametrize(
    "probe",
    [
        HttpProbe(URL, method="GET /"),
        HttpProbe(URL, header=(("A\r\nB", ("c",)),)),
        HttpProbe(URL, header=(("A", ("b\r\nC: hunter2",)),)),
        HttpProbe("http://app.test/\r\nA:b"),
        HttpProbe("http://app%0D%0A.test/"),
        HttpProbe("http://user:hunter2/@app.test/"),
        HttpProbe("hunter2:x@app.test/"),
        HttpProbe("ftp://app.test/"),
        HttpProbe("http:///health"),
    ],
)
def test_invalid_request_is_not_sent_and_reveals_no_secret(probe):
    outcome = play(probe)
    assert outcome.status == "critical"
    assert "hunter2" not in outcome.output


@pytest.mark.parametrize(
    ("own", "other", "is_trusted"),
    [
        ("app.test", "APP.test:81", True),
        ("app.test", "www.app.test", True),
        ("app.test", "notapp.test", False),
        ("www.app.test", "app.test", False),
        (":80", "other.test.", False),
        ("2.1", "192.0.2.1", False),
    ],
)
def test_secrets_follow_a_redirect_only_within_the_domain(own, other, is_trusted):
    probe = HttpProbe(f"http://{own}/?token=hunter2", header=(("Cookie", ("hunter2",)),))
    outcome = play(probe, redirect(f"http://{other}/"), status(200))
    assert outcome.connections[-1].sent.count(b"hunter2") == (2 if is_trusted else 0)


@pytest.mark.parametrize(
    ("probe", "referers"),
    [
        (HttpProbe("http://user:hunter2@app.test/"), [URL]),
        (HttpProbe("https://app.test/"), []),
        (HttpProbe(URL, header=(("Referer", ("own",)),)), ["own"]),
    ],
)
def test_referer_reveals_neither_credentials_nor_an_https_url(probe, referers):
    assert sent(play(probe, redirect(f"{URL}next"), status(200)), "referer") == referers


@pytest.mark.parametrize(
    ("method", "code", "repeated"),
    [("PUT", 303, b"GET"), ("PUT", 307, b"PUT"), ("HEAD", 303, b"HEAD")],
)
def test_redirect_code_determines_the_method(method, code, repeated):
    outcome = play(HttpProbe(URL, method), redirect("/next", code), status(200))
    assert outcome.connections[-1].sent.split()[:2] == [repeated, b"/next"]


@pytest.mark.parametrize(("end", "took_s"), [([CLOSE], 0), ([], TIMEOUT_S / 10)])
def test_bodies_of_all_redirects_share_a_short_wait(end, took_s):
    outcome = play(HttpProbe(URL), *[redirect("/") + end] * REDIRECTS_MAX, status(200))
    assert (outcome.status, outcome.took_s) == ("passing", took_s)


@pytest.mark.parametrize(
    ("last", "output"),
    [
        (status(200), "200 X"),
        (redirect("/"), "stopped after"),
        (redirect(""), "missing Location"),
        (redirect("http://[/"), "failed to parse"),
    ],
)
def test_chain_of_redirects_is_limited(last, output):
    assert output in play(HttpProbe(URL), *[redirect("/")] * REDIRECTS_MAX, last).output


@pytest.mark.parametrize(
    "locations", [["/role"], ["http://APP.test:80/"], ["https://app.test:8443/", "/role"]]
)
def test_tag_check_follows_redirects_within_its_instance(locations):
    probe = HttpProbe(URL, passing_codes=(200,))
    assert play(probe, *map(redirect, locations), status(200), tag="active").status == "passing"


@pytest.mark.parametrize(
    "locations",
    [
        ["http://other.test/"],
        ["https://www.app.test/"],
        ["/role", "http://app.test:81/"],
        ["https://app.test/", "https://app.test:8443/"],
        ["https://app.test/", "http://app.test/role"],
    ],
)
def test_only_a_tag_check_with_listed_codes_refuses_a_redirect_to_another_instance(locations):
    probe, redirects = HttpProbe(URL, passing_codes=(200,)), [*map(redirect, locations)]
    outcome = play(probe, *redirects, tag="active")
    assert outcome.status == "critical"
    assert f'302 redirect to "{locations[-1]}"' in outcome.output
    assert play(probe, *redirects, status(200)).status == "passing"
    assert play(HttpProbe(URL), *redirects, status(200), tag="active").status == "passing"


def test_listed_redirect_to_another_instance_turns_the_tag_on():
    probe = HttpProbe(URL, passing_codes=(302,))
    assert play(probe, redirect("http://other.test/"), tag="standby").status == "passing"


@pytest.mark.parametrize(("locations", "host"), [(["/a"], "virtual"), ([URL, "/a"], "app.test")])
def test_host_header_is_dropped_from_the_first_absolute_redirect_on(locations, host):
    probe = HttpProbe(URL, header=(("Host", ("virtual",)),))
    assert sent(play(probe, *map(redirect, locations), status(200)), "host") == [host]


@pytest.mark.parametrize(
    ("first", "second", "output"),
    [
        (status(404), status(200), "200 X"),
        (status(429), status(500), "429 X"),
        (status(429), [CLOSE], "429 X"),
        ([CLOSE], status(500), "500 X"),
        ([CLOSE], [CLOSE], "EOF"),
    ],
)
def test_retry_with_the_host_header_never_makes_the_result_worse(first, second, output):
    probe = HttpProbe(URL, header=(("Host", ("virtual",)),))
    outcome = play(probe, redirect(URL), first, redirect(URL), second)
    assert output in outcome.output
    assert sent(outcome, "host") == ["virtual"]


@pytest.mark.parametrize(
    ("script", "expected", "took_s"),
    [
        pytest.param([*status(200), b"more"], "passing", 0, id="data after the end"),
        pytest.param([b"HTTP/1.1 204 X\r\n\r\n"], "passing", 0, id="no content"),
        pytest.param(
            [START, b"Transfer-Encoding: Chunked\r\n\r\n0\r\n\r\n"], "passing", 0, id="chunks"
        ),
        pytest.param(
            [START, b"Transfer-Encoding: chunked\r\n\r\nbad\0"], "passing", 0, id="bad chunk"
        ),
        pytest.param([START, b"\r\n", *[bytes(MIB)] * 65], "passing", 0, id="long body"),
        pytest.param([START, b"\r\n", *[b"x"] * READS_MAX], "passing", 0, id="tiny writes"),
        pytest.param([START, CHUNKED, b"1\r\nx\r\n" * (MIB // 4)], "passing", 0, id="tiny chunks"),
        pytest.param([START, b"\r\n", CLOSE], "passing", 0, id="closed in the body"),
        pytest.param([START, b"\r\n"], "passing", BODY_SHARE * TIMEOUT_S, id="endless body"),
        pytest.param([START], "critical", TIMEOUT_S, id="endless headers"),
        pytest.param([START, CLOSE], "critical", 0, id="closed in the headers"),
        pytest.param([b"SSH-2.0"], "critical", 0, id="other protocol"),
        pytest.param([b"hello\r\n", *status(200)], "critical", 0, id="bad status line"),
        pytest.param([b"HTTP/1.1 101 X\r\n\r\n"], "critical", 0, id="upgrade"),
    ],
)
def test_probe_ends_as_soon_as_the_result_is_known(script, expected, took_s):
    outcome = play(HttpProbe(URL), script)
    assert (outcome.status, outcome.took_s) == (expected, took_s)


def test_head_request_does_not_wait_for_a_body():
    assert play(HttpProbe(URL, "HEAD"), [START, b"Content-Length: 5\r\n\r\n"]).took_s == 0


def test_response_keeps_few_headers_and_a_limited_decompressed_body():
    response = CheckResponse(is_head=False)
    response.feed(START + b"Other: x\r\nContent-Encoding: GZIP\r\n\r\n")
    response.feed(gzip.compress(bytes(DECOMPRESSED_BYTES_MAX) + b"beyond the limit"))
    response.feed(b"more")
    assert ([*response.fields], response.body) == ([b"content-encoding"], bytes(TAIL_BYTES_MAX))
    assert not response.is_complete


@pytest.mark.parametrize(
    ("encoding", "encode"), [("identity", bytes), ("gzip", gzip.compress), ("gzip", bytes)]
)
def test_large_body_is_read_to_its_end(encoding, encode):
    raw = http("200 OK", encode(bytes(3 * MIB) + b"the end"), f"Content-Encoding: {encoding}")
    outcome = play(HttpProbe(URL), [raw[at : at + 1000] for at in range(0, len(raw), 1000)])
    assert (outcome.status, outcome.output[-7:], outcome.took_s) == ("passing", "the end", 0)
