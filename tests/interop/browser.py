"""Drives Chromium through the DevTools protocol over a pipe.

Each page records console errors and requests to other hosts.
"""

import base64
import json
import os
import select
import subprocess
import time
from pathlib import Path
from typing import Any, Self
from urllib.parse import urlsplit

from tests.interop.processes import PATIENCE_S, require_program

KEYS = {
    "Backspace": 8, "Tab": 9, "Enter": 13, "Escape": 27, "PageDown": 34, "End": 35, "Home": 36,
    "ArrowLeft": 37, "ArrowUp": 38, "ArrowRight": 39, "ArrowDown": 40, "Delete": 46,
}  # fmt: skip
CONTROL = 2
"""The bit of the Ctrl key in the modifiers of a key event."""


class BrowserError(AssertionError):
    pass


class Browser:
    """A Chromium process. Each `Page` is one of its tabs."""

    def __init__(self, directory: Path) -> None:
        (reads, our_writes), (our_reads, writes) = os.pipe(), os.pipe()
        with (directory / "chromium.log").open("wb") as log:
            self._process = subprocess.Popen(
                [
                    # Chromium expects the pipes as descriptors 3 and 4. A `preexec_fn` could move
                    # them, but needs a fork, which can hang once a test has used grpcio.
                    *("sh", "-c", 'exec "$@" 3<&0 4>&1 0</dev/null 1>&2', "sh"),
                    *(require_program("chromium"), "--headless=new", "--remote-debugging-pipe"),
                    *("--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"),
                    *("--no-first-run", "--disable-extensions", "--disable-background-networking"),
                    *("--hide-scrollbars", "--lang=en-GB", f"--user-data-dir={directory}/chromium"),
                    "about:blank",
                ],
                stdin=reads,
                stdout=writes,
                stderr=log,
            )
        os.close(reads)
        os.close(writes)
        self._reads, self._writes = our_reads, our_writes
        self._rest = b""
        self._number = 0
        self._responses: dict[int, dict[str, Any]] = {}
        self.pages: dict[str, Page] = {}

    def open(self, url: str, script: str = "") -> Page:
        """Open `url` in a new tab. `script` runs in each of its documents, before their own."""
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        page = self.pages[session] = Page(self, session, target, url)
        for domain in ("Page", "Runtime", "Network", "Log"):
            page.call(f"{domain}.enable")
        page.resize(1440)
        page.prefer(is_dark=False)
        if script:
            page.call("Page.addScriptToEvaluateOnNewDocument", source=script)
        page.go(url)
        return page

    def call(self, method: str, session: str = "", **params: object) -> dict[str, Any]:
        """Call a DevTools method and return its result."""
        self._number += 1
        number = self._number
        message = {"id": number, "method": method, "params": params}
        if session:
            message["sessionId"] = session
        os.write(self._writes, json.dumps(message).encode() + b"\0")
        deadline_at = time.monotonic() + PATIENCE_S
        while number not in self._responses:
            if not self.listen(deadline_at - time.monotonic()):
                raise BrowserError(f"no answer to {method}")
        response = self._responses.pop(number)
        if "error" in response:
            raise BrowserError(f"{method}: {response['error']['message']}")
        found: dict[str, Any] = response["result"]
        return found

    def listen(self, within_s: float) -> bool:
        """Process the browser's next messages. Return False if none arrive within `within_s`."""
        ready, _, _ = select.select([self._reads], [], [], max(0.0, within_s))
        if not ready:
            return False
        *messages, self._rest = (self._rest + os.read(self._reads, 1 << 20)).split(b"\0")
        for text in messages:
            message = json.loads(text)
            if "id" in message:
                self._responses[message["id"]] = message
            elif page := self.pages.get(message.get("sessionId", "")):
                page.handle_event(message["method"], message["params"])
        return True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        # Killing Chromium would leave child processes that keep writing to its directory.
        self.call("Browser.close")
        self._process.wait(timeout=PATIENCE_S)
        os.close(self._reads)
        os.close(self._writes)


class Page:
    """A browser tab."""

    def __init__(self, browser: Browser, session: str, target: str, url: str) -> None:
        self._browser, self._session, self._target = browser, session, target
        self._host = urlsplit(url).netloc
        self.errors: list[str] = []
        """Console errors, exceptions and requests to other hosts."""
        self.may_fail: list[str] = []
        """A request whose URL contains one of these strings may fail without adding to `errors`."""
        self.requests: list[str] = []
        self.in_flight: dict[str, str] = {}
        """URLs of the pending requests, by request ID."""

    def call(self, method: str, **params: object) -> dict[str, Any]:
        return self._browser.call(method, self._session, **params)

    def handle_event(self, method: str, params: dict[str, Any]) -> None:
        match method:
            case "Runtime.exceptionThrown":
                details = params["exceptionDetails"]
                self.errors.append(details.get("exception", details).get("description", ""))
            case "Runtime.consoleAPICalled" if params["type"] in ("error", "warning", "assert"):
                self.errors.append(str(params["args"]))
            case "Log.entryAdded" if params["entry"]["level"] == "error":
                text, url = params["entry"]["text"], params["entry"].get("url", "")
                # A 403 or 404 from the API is a normal response, but browsers log it as an error.
                is_normal = "/v1/" in url and any(f"status of {one}" in text for one in (403, 404))
                if not is_normal and not any(part in url for part in self.may_fail):
                    self.errors.append(f"{text} {url}")
            case "Network.requestWillBeSent":
                url = params["request"]["url"]
                self.requests.append(url)
                self.in_flight[params["requestId"]] = url
                if urlsplit(url).netloc != self._host and not url.startswith("data:"):
                    self.errors.append(f"request to {url}")
            case "Network.loadingFinished" | "Network.loadingFailed":
                self.in_flight.pop(params["requestId"], None)

    def resize(self, width: int) -> None:
        self.call(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=900,
            deviceScaleFactor=1,
            mobile=width < 500,
        )

    def prefer(self, *, is_dark: bool) -> None:
        scheme = {"name": "prefers-color-scheme", "value": "dark" if is_dark else "light"}
        self.call("Emulation.setEmulatedMedia", features=[scheme])

    def go(self, url: str) -> None:
        self.call("Page.navigate", url=url)

    def run(self, script: str) -> Any:  # JSON
        """Evaluate a JavaScript expression and return its value, awaiting a promise."""
        answer = self.call(
            "Runtime.evaluate",
            expression=script, returnByValue=True, awaitPromise=True, userGesture=True,
        )  # fmt: skip
        if "exceptionDetails" in answer:
            raise BrowserError(answer["exceptionDetails"]["exception"]["description"])
        return answer["result"].get("value")

    def text(self, selector: str = "main") -> str:
        """Return the element's visible text, or an empty string during navigation."""
        return self.read(f"document.querySelector({json.dumps(selector)})?.innerText")

    def read(self, expression: str) -> str:
        """Return a string expression's value, or "" if it has none or the page is navigating."""
        try:
            return str(self.run(expression) or "")
        except BrowserError as error:
            if "navigated" not in str(error):
                raise
            return ""

    def wait_for(self, *texts: str, selector: str = "main") -> str:
        """Wait until an element contains all of `texts`, and return the element's text."""
        deadline_at = time.monotonic() + PATIENCE_S
        while any(text not in (found := self.text(selector)) for text in texts):
            if time.monotonic() > deadline_at:
                raise BrowserError(f"{texts} not within {PATIENCE_S} s in:\n{found}")
            time.sleep(0.02)
        return found

    def click(self, text: str, selector: str = "a, button, summary, label") -> None:
        """Click the first element that matches `selector` and has exactly this text."""
        found = self.run(
            f"""(() => {{
                const all = [...document.querySelectorAll({json.dumps(selector)})];
                const found = all.find((one) => one.innerText.trim() === {json.dumps(text)});
                found?.click();
                return Boolean(found);
            }})()"""
        )
        if not found:
            raise BrowserError(
                f"no clickable element has the text {text!r} in:\n{self.text('body')}"
            )

    def type(self, text: str) -> None:
        """Type into the focused element, key by key, because a page redraws after each."""
        for letter in text:
            self.press("Enter" if letter == "\n" else letter)

    def paste(self, text: str) -> None:
        """Insert text into the focused element at once."""
        self.call("Input.insertText", text=text)

    def fill(self, selector: str, text: str) -> None:
        """Replace the content of a field by typing."""
        self.run(f"document.querySelector({json.dumps(selector)}).focus()")
        self.press("a", with_control=True)
        self.type(text) if text else self.press("Backspace")

    def press(self, key: str, *, with_control: bool = False) -> None:
        # The ASCII code of a punctuation mark is the key code of another key, such as Delete.
        code = KEYS.get(key, ord(key[0].upper()) if key.isascii() and key.isalnum() else 0)
        given = {"key": key, "windowsVirtualKeyCode": code, "code": key}
        if with_control:
            given["modifiers"] = CONTROL
        elif len(key) == 1 or key == "Enter":
            given["text"] = "\r" if key == "Enter" else key
        self.call("Input.dispatchKeyEvent", type="keyDown", **given)
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key, code=key)

    def set_hidden(self, is_hidden: bool) -> None:
        """Tell the page that its tab is hidden or visible. Headless tabs are always visible."""
        hidden = json.dumps({"value": is_hidden, "configurable": True})
        self.run(f"void Object.defineProperty(document, 'hidden', {hidden})")
        self.run("document.dispatchEvent(new Event('visibilitychange'))")

    def screenshot(self, path: Path) -> None:
        """Save the whole page as PNG or WebP, for the manual or for debugging a test."""
        found = self.call(
            "Page.captureScreenshot", format=path.suffix[1:], quality=90, captureBeyondViewport=True
        )
        path.write_bytes(base64.b64decode(found["data"]))

    def close(self) -> None:
        self._browser.call("Target.closeTarget", targetId=self._target)
        del self._browser.pages[self._session]
