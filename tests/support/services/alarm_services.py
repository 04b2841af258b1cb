"""Run several alarm services on one lake, with a webhook that records their messages."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path

from lake.commits import open_commits
from tests.support.data.keyed_steps import table_of
from tests.support.processes import Product, edgewater
from tests.support.services.receivers import web_server
from tests.support.wait import until

_RULES = '[[alarms]]\nname = "hot"\nreading = "t"\nabove = 80\nto = "hook"\n[to.hook]\nhttp = "http://{}/"\n'


class AlarmServices:
    """Alarm services that share one directory, or that each have their own if `bootstrap_servers` is given."""

    def __init__(self, directory: Path, bootstrap_servers: str, exits: ExitStack) -> None:
        self._directory = directory
        self._is_cluster = bool(bootstrap_servers)
        self._exits = exits
        self._lake = exits.enter_context(open_commits(directory / "lake", create=True))
        self._webhook = exits.enter_context(web_server())
        self.rules_file = directory / "rules.toml"
        self.rules_file.write_text(_RULES.format(self._webhook.address))
        self.environment = {"EDGEWATER_WORKER__LAKE": str(directory / "lake")}
        if bootstrap_servers:
            self.environment["EDGEWATER_KAFKA_CLIENT__BOOTSTRAP_SERVERS"] = bootstrap_servers

    def start(self, name: str, state: str, **environment: str) -> Product:
        """Start a service, and wait until it is in `state`."""
        home = self._directory / name if self._is_cluster else self._directory
        command = edgewater("alarms", "run", "--name", name, "--config", self.rules_file, "--dir", home)
        command += ["--run-dir", str(home / "run")]
        environment = self.environment | environment
        service = self._exits.enter_context(Product(home / "run", name, command, environment=environment))
        self.wait_for_state(service, state)
        return service

    def wait_for_state(self, service: Product, state: str) -> None:
        until(lambda: service.ready()["state"] == state, what=f"the state {state}")

    def raise_alarm(self, device: str) -> None:
        """Write a reading above the limit, and wait for its message."""
        now = datetime.now(UTC)
        row = {"ts": now, "received_at": now, "device": device, "epoch": 1, "seq": 1, "name": "t", "value": 99.0}
        self._lake.write({"readings": table_of([row])})
        until(lambda: device in self.list_notified(), what=f"the message about {device}")

    def wait_until_stored(self) -> None:
        """Wait until the lake has every delivery. One that is not stored yet is repeated after a kill."""
        until(lambda: "edgewater_messages" in self._lake.snapshot().tables)
        sql = "SELECT count(*) FROM edgewater_messages WHERE answer = 'sent'"
        until(lambda: self._lake.snapshot().query(sql).arrow()[0][0].as_py() >= len(set(self.list_notified())))

    def list_notified(self) -> list[str]:
        """Return the device of each message that has arrived."""
        return [json.loads(request.body)["device"] for request in self._webhook.requests]


@contextmanager
def alarm_services(directory: Path, bootstrap_servers: str = "") -> Iterator[AlarmServices]:
    with ExitStack() as exits:
        yield AlarmServices(directory, bootstrap_servers, exits)
