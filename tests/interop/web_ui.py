"""Fixtures for browser tests: servers with ACLs, tabs with an adjustable clock, and a proxy."""

import contextlib
import json
import os
import signal
import urllib.request
from uuid import uuid4

import pytest

from tests.interop.browser import Browser
from tests.interop.processes import Svcmesh, fetch, killed_on_exit, wait_until
from tests.interop.reverse_proxy import ReverseProxy
from tests.svcmesh.net.tls.certificates import make_certificate

ADDRESS = "127.0.88."
ROOT = "6f1c2b9e-83d4-4a57-b0e2-5d97c4a1f368"
"""The secret ID of the management token."""

ADJUSTABLE_CLOCK = """(() => {
    const { setTimeout: set, clearTimeout: clear } = window;
    const timers = new Map();
    window.setTimeout = (run, ms) => {
        const id = set(() => timers.delete(id) && run(), window.isClockStopped ? 1e9 : ms);
        timers.set(id, { run, dueAt: performance.now() + ms });
        return id;
    };
    window.clearTimeout = (id) => timers.delete(id) && clear(id);
    window.advanceClock = (ms) => {
        for (const [id, { run, dueAt }] of [...timers]) {
            if (dueAt <= performance.now() + ms && timers.delete(id)) run();
        }
    };
})();"""


class Server(Svcmesh):
    """The only server of datacenter `number`, with ACLs. The primary datacenter is dc1.

    `folder` must have the certificate `ca`, because tokens are replicated only over TLS.
    """

    def __init__(self, number, folder):
        name = f"s{number}"
        names = [f"server.dc{number}.consul"]
        make_certificate(folder, name, issuer="ca", names=names, days=(-1, 365))
        tokens = {"master": ROOT, "agent": ROOT, "replication": ROOT, "dns": ROOT}
        acl = {"enabled": True, "default_policy": "deny", "enable_token_replication": True}
        settings = {
            "datacenter": f"dc{number}",
            "primary_datacenter": "dc1",
            "acl": acl | {"tokens": tokens},
            "retry_join_wan": [f"{ADDRESS}1"] if number > 1 else [],
            "retry_interval_wan": "1s",
            "ca_file": str(folder / "ca.pem"),
            "cert_file": str(folder / f"{name}.pem"),
            "key_file": str(folder / f"{name}.key"),
            "encrypt": "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=",
            "verify_incoming": True,
            "verify_outgoing": True,
            "verify_server_hostname": True,
        }
        file = folder / f"{name}.json"
        file.write_text(json.dumps(settings))
        flags = "-server", "-bootstrap", "-ui", f"-config-file={file}"
        program = "tests.interop.patient"
        super().__init__(name, f"{ADDRESS}{number}", folder, *flags, program=program)
        self.url = f"http://{self.address}:8500"

    def wait_until_ready(self):
        wait_until(lambda: self.get("acl/policies"), what=self.output)
        wait_until(lambda: self.get("agent/overview")["Ready"], what=self.output)

    def get(self, path):
        return self.http(f"/v1/{path}", token=ROOT)

    def put(self, path, **body):
        return self.http(f"/v1/{path}", method="PUT", body=body, token=ROOT)

    def raw(self, path, body=None, method=None):
        """Send a GET request, or a PUT request if there is a `body`. Return the response body."""
        method = method or ("GET" if body is None else "PUT")
        headers = {"X-Consul-Token": ROOT}
        return fetch(urllib.request.Request(f"{self.url}/v1/{path}", body, headers, method=method))

    def token_with(self, rules):
        """Create a token that has only these rules, and return it."""
        policy = self.put("acl/policy", Name=f"p{uuid4().hex}", Rules=rules)
        return self.put("acl/token", Policies=[{"ID": policy["ID"]}])

    @contextlib.contextmanager
    def frozen(self):
        """Suspend the process. Its connections stay open, and new ones are accepted."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)  # The signal takes effect later.
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    folder = tmp_path_factory.mktemp("agents")
    make_certificate(folder, "ca", days=(-1, 365))
    server = Server(1, folder)
    with killed_on_exit(server):
        server.wait_until_ready()
        yield server


@pytest.fixture(scope="module")
def secondary(agent):
    server = Server(2, agent.folder)
    with killed_on_exit(server):
        server.wait_until_ready()
        wait_until(lambda: agent.get("agent/overview?dc=dc2"), what="dc1 reaches dc2")
        yield server


@pytest.fixture
def proxy(agent):
    with ReverseProxy(agent.address) as proxy:
        yield proxy


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    with Browser(tmp_path_factory.mktemp("browser")) as browser:
        yield browser


@pytest.fixture
def open_tab(browser, agent, proxy):
    """Return a function that opens a page of the UI, and waits until it contains `texts`.

    Requests may fail, but the test fails if a page logs any other error. This depends on `proxy`,
    so that the tabs are closed first.
    """
    pages = []

    def open_tab(path, *texts, via=agent, token=ROOT):
        # The tab's name outlasts its documents, so only the first one logs in.
        log_in = f"window.name ||= (sessionStorage.token = {json.dumps(token)}, 'opened');"
        page = browser.open(f"{via.url}/ui/{path}", log_in + ADJUSTABLE_CLOCK)
        page.may_fail.append("/v1/")
        pages.append(page)
        wait_until(lambda: page.text('main[aria-busy="false"] h1'), what=f"{path} is loaded")
        if texts:
            page.wait_for(*texts)
        return page

    yield open_tab
    for page in pages:
        page.close()
    assert [error for page in pages for error in page.errors] == []


def visit(page, path, *texts):
    """Go to another page of the UI as a link does, and wait until it contains `texts`."""
    page.run(
        f"""document.querySelector("main").setAttribute("aria-busy", "true");
        history.pushState(null, "", {json.dumps(f"/ui/{path}")});
        dispatchEvent(new Event("popstate"))"""
    )
    wait_until(lambda: page.text('main[aria-busy="false"] h1'), what=f"{path} is loaded")
    return page.wait_for(*texts) if texts else page.text()


def refresh(page):
    """Make the page repeat its requests, as it does when the user returns to its tab."""
    page.set_hidden(True)
    page.set_hidden(False)


def reload(page, *texts):
    page.run("window.isReplaced = true; location.reload()")
    wait_until(lambda: page.read("!window.isReplaced"), what="the page is reloaded")
    return page.wait_for(*texts)


def field(label):
    """Return a JavaScript expression for the form field with this label."""
    return f"""[...document.querySelectorAll("form label, .form label")]
        .find((one) => one.firstChild.data === {json.dumps(label)}).control"""


def enter(page, label, text):
    """Replace the content of the field with this label, key by key."""
    page.run(f"{field(label)}.select()")
    page.type(text)


def readable(page):
    """Return the page's visible text and the content of its fields."""
    fields = "[...document.querySelectorAll('input, textarea')].map((one) => one.value)"
    return page.read(f"[document.title, document.body?.innerText, ...{fields}].join()")


def advance_clock(page, seconds):
    """Run the page's timeouts that are due within `seconds`."""
    page.run(f"advanceClock({seconds * 1000})")


def stop_clock(page):
    """Let the page's new timeouts run only through `advance_clock`."""
    page.run("window.isClockStopped = true")


def wait_for_request(page, part):
    """Wait until the page has a pending request whose URL contains `part`."""

    def is_pending():
        page.text()  # Processes pending browser events.
        return any(part in url for url in page.in_flight.values())

    wait_until(is_pending, what=lambda: f"{part} in {page.in_flight}")


def record(page, expression):
    """Return a function that lists the values that `expression` has had since this call."""
    page.run(
        f"""window.seen = new Set([{expression}]);
        new MutationObserver(() => seen.add({expression}))
            .observe(document, {{ subtree: true, childList: true, characterData: true }})"""
    )
    return lambda: page.run("[...seen]")


def record_errors(page):
    """Return a function that lists the error messages that the page has shown since this call."""
    seen = record(page, "document.querySelector('[role=alert]')?.innerText ?? ''")
    return lambda: [text for text in seen() if text]
