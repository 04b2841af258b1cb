"""Run a service with health endpoints, ask them, and read its JSON log."""

import json
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from http.client import HTTPConnection
from pathlib import Path

from tests.support.ports import free_port
from tests.support.processes import Product
from tests.support.wait import DEADLINE_S, until

OK = (200, "ok")
TIMEOUT_S = 25
"""While the log is down, one iteration of a bridge waits for several requests of 5 s each."""
# Python runs a signal handler in the main thread, so this one stops the main loop for as long as the file exists.
_STALLABLE = """
import os, signal, sys, time
from edgewater.cli.main import main
def stall(*_):
    while os.path.exists("../stall"):
        time.sleep(0.1)
signal.signal(signal.SIGUSR2, stall)
sys.exit(main())
"""


def probe(port: int, path: str) -> tuple[int, str]:
    """Return the status and the text of the answer, or (0, "") if nothing listens."""
    connection = HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode().strip()
    except ConnectionError:
        return 0, ""
    finally:
        connection.close()


def parse_json_log(text: str) -> list[dict[str, str]]:
    """Return the entries of the complete lines. Fail if one is not an object with the documented keys."""
    entries = []
    for line in text.split("\n")[:-1]:
        assert line.startswith("{"), f"not JSON: {line}"
        entry = json.loads(line)
        assert entry.keys() - {"exception"} == {"time", "level", "service", "logger", "message"}, line
        assert abs((datetime.fromisoformat(entry["time"]) - datetime.now(UTC)).total_seconds()) < 1800, line
        entries.append(entry)
    return entries


class ProbedService(Product):
    """A service with health endpoints and a JSON log. It runs in `folder / name`, and SIGUSR2 can stall it."""

    forked = False

    def __init__(self, folder: Path, name: str, arguments: Sequence[object], **environment: str) -> None:
        self.health_port = free_port()
        environment |= {
            "EDGEWATER_HEALTH_ADDRESS": f"127.0.0.1:{self.health_port}",
            "EDGEWATER_HEALTH_TIMEOUT_S": str(TIMEOUT_S),
            "EDGEWATER_LOG_FORMAT": "json",
        }
        command = [sys.executable, "-c", _STALLABLE, *map(str, arguments)]
        super().__init__(folder / name, name, command, environment=environment)

    def ask(self, path: str) -> tuple[int, str]:
        assert self.alive, f"{self.name} has exited:\n{self.tail()}"
        return probe(self.health_port, path)

    def expect(self, path: str, status: int, text: str = "") -> None:
        answers = []

        def has_answer() -> bool:
            answers.append(self.ask(path))
            return answers[-1][0] == status and text in answers[-1][1]

        try:
            until(has_answer, 2 * DEADLINE_S, f"{status} {text} from {path} of {self.name}")
        except AssertionError as error:
            raise AssertionError(f"{error}; last answer: {answers[-1:]}\n{self.tail()}") from None

    def read_log(self) -> list[dict[str, str]]:
        return parse_json_log(self.stderr_path.read_text())
