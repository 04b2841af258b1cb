"""Control a headless Chromium over a pipe to read console pages, collect their errors and take screenshots.

    with Browser(tmp_path) as browser:
        browser.open("http://127.0.0.1:8088/", width=390, height=844)
        browser.until("document.querySelector('#well').textContent !== ''")
        assert browser.errors == []

Each page also has the functions of `browser_helpers.js`, such as `$`. The browser can reach only 127.0.0.1.
Each reply must arrive within DEADLINE_S.
"""

import base64
import json
import os
import select
import shutil
import subprocess
import time
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.support.wait import DEADLINE_S, until

HOW_TO_INSTALL = "Chromium is missing (apt-get install --no-install-recommends chromium-headless-shell)"
_OPTIONS = (
    "--headless=new",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-sync",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-default-apps",
    "--disable-extensions",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--remote-debugging-pipe",
)
_HELPERS = Path(__file__).with_name("browser_helpers.js")
_NAVIGATED = "Inspected target navigated or closed"


class _NavigatedError(Exception):
    """The page was replaced before it answered a command."""


def chromium() -> str | None:
    """Return the path of Chromium, or None if it is not installed."""
    # The headless shell has the same engine without the browser's own interface, and needs half of the CPU time.
    return shutil.which("chromium-headless-shell") or shutil.which("chromium") or shutil.which("chromium-browser")


def wait_for_download(folder: Path, pattern: str) -> Path:
    """Return the one matching file once it is complete. Chromium creates it empty, and then replaces it."""
    (path,) = until(lambda: [path for path in folder.glob(pattern) if path.stat().st_size], what="the download")
    return path


class Browser:
    """A browser with one open page. `errors` holds the errors that the page has logged to its console.

    `options` are further options for Chromium's command line.
    """

    def __init__(self, directory: Path, *options: str) -> None:
        program = chromium()
        assert program is not None, HOW_TO_INSTALL
        browser_input, self._write = os.pipe()
        self._read, browser_output = os.pipe()
        command = [program, *_OPTIONS, *options, f"--user-data-dir={directory / 'chromium'}", "about:blank"]
        # Chromium reads at descriptor 3 and writes at 4. Other shells know descriptors of one digit only.
        piped = ["bash", "-c", f'exec "$@" 3<&{browser_input} 4>&{browser_output}', "bash", *command]
        with (directory / "chromium.log").open("wb") as log:
            self._process = subprocess.Popen(piped, pass_fds=(browser_input, browser_output), stdout=log, stderr=log)
        os.close(browser_input)
        os.close(browser_output)
        self._number = 0
        self._buffer = b""
        self._session = ""
        self.errors: list[str] = []
        target = self.ask("Target.createTarget", url="about:blank")["targetId"]
        self._session = self.ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log"):
            self.ask(f"{domain}.enable")
        self.ask("Page.addScriptToEvaluateOnNewDocument", source=_HELPERS.read_text("utf-8"))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        os.close(self._write)
        try:
            self._process.wait(DEADLINE_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        os.close(self._read)

    def ask(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Send a DevTools protocol command and return its result."""
        self._number += 1
        message = {"id": self._number, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        os.write(self._write, json.dumps(message).encode() + b"\0")
        deadline_s = time.monotonic() + DEADLINE_S
        while True:
            reply = self._next(deadline_s)
            if reply.get("id") == self._number:
                if reply.get("error", {}).get("message") == _NAVIGATED:
                    raise _NavigatedError(method)
                assert "error" not in reply, reply["error"]
                result: dict[str, Any] = reply["result"]
                return result
            self._note(reply)

    def _next(self, deadline_s: float) -> dict[str, Any]:
        while b"\0" not in self._buffer:
            ready, _, _ = select.select([self._read], [], [], max(0.0, deadline_s - time.monotonic()))
            assert ready, "Chromium does not answer"
            piece = os.read(self._read, 1 << 20)
            assert piece, "Chromium has ended"
            self._buffer += piece
        text, _, self._buffer = self._buffer.partition(b"\0")
        message: dict[str, Any] = json.loads(text)
        return message

    def _note(self, event: dict[str, Any]) -> None:
        parameters = event.get("params", {})
        if event.get("method") == "Runtime.exceptionThrown":
            self.errors.append(json.dumps(parameters["exceptionDetails"]))
        elif event.get("method") == "Log.entryAdded" and parameters["entry"]["level"] in ("error", "warning"):
            self.errors.append(f"{parameters['entry']['text']} {parameters['entry'].get('url', '')}")
        elif event.get("method") == "Runtime.consoleAPICalled" and parameters["type"] in ("error", "warning", "assert"):
            self.errors.append(json.dumps(parameters["args"]))

    def open(self, url: str, *, width: int, height: int) -> None:
        """Load a page on a screen of this size. A width below 600 pixels emulates a phone."""
        # Leave the previous page first, because it may still log errors about a server that has stopped.
        self.ask("Page.navigate", url="about:blank")
        self.until("true")
        self.errors = []
        self.ask(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=width < 600
        )
        self.ask("Page.navigate", url=url)

    def value(self, script: str) -> Any:
        """Evaluate a JavaScript expression on the page and return its value."""
        return self.ask("Runtime.evaluate", expression=script, returnByValue=True)["result"].get("value")

    def until(self, script: str) -> None:
        """Wait until an expression is true, on this page or on one that replaces it."""
        deadline_s = time.monotonic() + DEADLINE_S
        while not self._is_true(script):
            assert time.monotonic() < deadline_s, (
                f"not true: {script}; {self.errors}; {self.value('document.body.innerText')}"
            )
            time.sleep(0.05)

    def _is_true(self, script: str) -> bool:
        try:
            return bool(self.value(script))
        except _NavigatedError:
            return False

    def drag(self, left: int, right: int, y: int) -> None:
        """Drag the mouse from `left` to `right` at height `y`."""
        for kind, x in (("mousePressed", left), ("mouseMoved", (left + right) // 2), ("mouseMoved", right)):
            self.ask("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", buttons=1, clickCount=1)
        self.ask("Input.dispatchMouseEvent", type="mouseReleased", x=right, y=y, button="left", clickCount=1)

    def picture(self, path: Path) -> None:
        """Save a screenshot as a PNG file."""
        path.write_bytes(base64.b64decode(self.ask("Page.captureScreenshot")["data"]))
