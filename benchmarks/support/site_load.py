"""The load of a typical site: a hundred MQTT sensors, and a browser that shows a dashboard."""

import contextlib
import http.client
import json
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from tests.support.services.mqtt_wire import Message, WireClient
from tests.support.wait import DEADLINE_S

SENSORS = 100
MESSAGES_PER_S = 10
PAGE_POLL_S = 2.0
_MQTT_3_1_1 = 4


@contextlib.contextmanager
def repeat_in_background(action: Callable[[], float]) -> Iterator[None]:
    """Repeat `action`, which returns the pause before its next call. Its error is raised when the block ends."""
    stopping = threading.Event()

    def repeat() -> None:
        pause_s = 0.0
        while not stopping.wait(pause_s):
            pause_s = action()

    with ThreadPoolExecutor(1) as thread:
        outcome = thread.submit(repeat)
        try:
            yield
        finally:
            stopping.set()
            outcome.result()


def request(port: int, path: str, method: str = "GET") -> Any:
    """Return the JSON answer of a local server."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=4 * DEADLINE_S)) as connection:
        connection.request(method, path)
        response = connection.getresponse()
        body = response.read()

    if response.status != http.HTTPStatus.OK:
        raise RuntimeError(f"{path} was answered with status {response.status}: {body!r}")
    return json.loads(body)


def find_dashboard(port: int, name: str) -> str:
    """Return the id of a dashboard."""
    return next(item["id"] for item in request(port, "/api/dashboards")["dashboards"] if item["name"] == name)


class Sensors:
    """One connection for each sensor. A sensor waits only for its own acknowledgement, before its next message."""

    def __init__(self, port: int) -> None:
        self.sent = 0
        self.sum_of_tenths = 0
        self._random = random.Random(1)
        self._due_s: float | None = None
        self._lock = threading.Lock()
        self._unacknowledged: set[WireClient] = set()

        self._clients = [WireClient(port, _MQTT_3_1_1) for _ in range(SENSORS)]
        for number, client in enumerate(self._clients):
            client.connect(f"room-{number:03}")

    def publish(self, device: str, tenths: int) -> None:
        """Publish a temperature, in tenths of a degree, on the next connection."""
        payload = json.dumps({"temperature": tenths / 10}).encode()
        with self._lock:
            client = self._clients[self.sent % SENSORS]
            if client in self._unacknowledged:
                client.wait_for_puback()
            client.send_publish(Message(f"sensors/{device}", payload, qos=1))
            self._unacknowledged.add(client)
            self.sent += 1
            self.sum_of_tenths += tenths

    def send_next(self) -> float:
        """Publish the next sensor's reading, and return the random time until the one after it."""
        self.publish(f"room-{self.sent % SENSORS:03}", round(self._random.gauss(200, 30)))
        self._due_s = (self._due_s or time.monotonic()) + self._random.expovariate(MESSAGES_PER_S)
        return self._due_s - time.monotonic()

    def close(self) -> None:
        """Wait for the last acknowledgements, and close all connections."""
        try:
            while self._unacknowledged:
                self._unacknowledged.pop().wait_for_puback()
        finally:
            for client in self._clients:
                client.close()


class Browser:
    """Makes the requests of the console's dashboard page, at its pace (see static/pages/dashboard/data.js)."""

    def __init__(self, port: int) -> None:
        self.answered_panels = 0
        self.errors: set[str] = set()
        self._port = port
        self._due_s: dict[int, float] = {}
        self._dashboard = find_dashboard(port, "Site")

    def poll_overview(self) -> float:
        """Ask for the status that every page shows, and return the pause."""
        request(self._port, "/api/overview")
        return PAGE_POLL_S

    def poll_panels(self) -> float:
        """Ask for the panels that are due, and return the pause."""
        due = [str(index) for index, due_s in self._due_s.items() if due_s <= time.monotonic()]
        panels = ",".join(due) if self._due_s else "all"
        answer = request(self._port, f"/api/dashboard-data?id={self._dashboard}&panels={panels}")

        pause_s = min(answer["refresh_s"], PAGE_POLL_S)
        for index, panel in enumerate(answer["panels"]):
            if not panel:
                continue
            if "pending" in panel:
                self._due_s[index] = pause_s = 0
                continue

            self._due_s[index] = time.monotonic() + panel["refresh_s"]
            self.answered_panels += 1
            if panel.get("error"):
                self.errors.add(str(panel["error"]))
        return pause_s
