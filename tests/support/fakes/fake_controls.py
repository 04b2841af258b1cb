"""Stand in for the alarm service's controls in console tests: publish targets, and judge requests in a thread."""

import threading
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Self

from msgspec.structs import replace

from edgewater_server.alarms.controls import tables
from edgewater_server.alarms.controls.tables import ControlRequest, Declaration, Source, State, TargetRecord, Verdict
from lake.commits import open_commits
from lake.devices.registry import update_registry

DECLARATIONS = {
    "pump": Declaration(name="pump", device="*-well", users=("oak", "el*"), default="off"),
    "heating": Declaration(
        name="heating", device="oak-well", range=(5, 25), users=("oak",), topic="estate/{device}/set"
    ),
    "valve": Declaration(name="valve", device="oak-well", default="on"),
}


def build_targets(now: datetime) -> list[TargetRecord]:
    by_hand = {"source": Source.USER, "user": "anna", "hand_until": now + timedelta(hours=2)}
    by_alarm = {"source": Source.FORCE, "rule": "elm is dry", "rule_device": "elm-well"}
    reported = {"reported": 19.5, "reported_at": now - timedelta(minutes=3)}
    offline = {"is_offline": True, "reported": "on", "reported_at": now, "detail": "the device is offline"}
    return [
        TargetRecord(control="pump", device="oak-well", revision=3, wanted="off", source=Source.DEFAULT),
        TargetRecord(
            control="pump",
            device="elm-well",
            revision=3,
            wanted="off",
            source=Source.DEFAULT,
            state=State.WAITING,
            **offline,
        ),
        TargetRecord(control="pump", device="new-well"),
        TargetRecord(control="heating", device="oak-well", wanted=21.0, state=State.WAITING, **by_hand, **reported),
        TargetRecord(control="valve", device="oak-well", wanted="off", state=State.CONFIRMED, **by_alarm),
    ]


class FakeControls:
    """The wells of the customers oak and elm, and an unregistered one. `requests` has those that were judged."""

    def __init__(self, directory: Path) -> None:
        now = datetime.now(UTC)
        self.requests: list[ControlRequest] = []
        self._targets = {(target.control, target.device): target for target in build_targets(now)}
        self._lake = open_commits(directory / "lake", create=True)
        self._lake.write({tables.CONTROLS: tables.build_control_rows(self._targets.values(), now, DECLARATIONS)})
        update_registry(self._lake, {"oak-well": {"site": "oak"}, "elm-well": {"site": "elm"}}, now)
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()
        self._lake.close()

    def _run(self) -> None:
        transaction = None
        while not self._ended.wait(0.02):
            self._lake.catch_up()
            snapshot = self._lake.snapshot()
            if snapshot.transaction != transaction:
                transaction = snapshot.transaction
                for request in tables.load_pending_requests(snapshot):
                    self._judge(request)

    def _judge(self, request: ControlRequest) -> None:
        now = datetime.now(UTC)
        target = self._targets[request.control, request.device]
        is_outdated = request.value != "off" and request.revision != target.revision
        if is_outdated or now - request.shown_at > timedelta(seconds=15):
            judged = replace(request, verdict=Verdict.REFUSED, reason="the page was out of date", judged_at=now)
        else:
            judged = replace(request, verdict=Verdict.ACCEPTED, judged_at=now)
            target.revision += 1
            target.user = request.user
            target.source = Source.DEFAULT if request.value == tables.AUTO else Source.USER
            target.wanted = "off" if request.value == tables.AUTO else tables.parse_value(request.value)

        self.requests.append(judged)
        rows = tables.build_control_rows([target], now)
        self._lake.write({tables.CONTROLS: rows, tables.CONTROL_REQUESTS: tables.build_request_rows([judged])})
