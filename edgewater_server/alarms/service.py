"""`edgewater alarms run`: judges what comes, and tells who is to know.

**Delivery**: alarms, their messages and what is remembered are one transaction; killed at any moment it goes on from
there. A file that is changed while it runs counts when it is whole. **Bounds**: a look when rows have come, and every
INTERVAL_S.
"""

from __future__ import annotations

import logging
import signal
import threading
import time
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa

from edgewater.errors import RetryError, SettingsError
from edgewater.system.last_good_files import locate
from edgewater.system.status_file import StatusFile
from edgewater_server.status.device_stats import with_all_devices
from edgewater_server.status.reader import look, opened_lake
from edgewater_server.status.report import observe
from lake.commits import Commits
from lake.devices.registry import ALL, known_devices, register_version, registered
from lake.snapshot import Snapshot
from stream_jobs.jobs.job import DEFAULT_JOB
from stream_jobs.stateful.state_store import ALARMS_JOB, StoredMemory

from .config import HOME_ASSISTANT, Rules
from .config_types import Alarm
from .delivery_queue import Sender
from .home_assistant import HomeAssistant
from .no_data_rules import Silences, deaf_parts
from .occurrence import Current
from .outbox import Messages
from .query_rules import Asked
from .result_export import ROWS_MAX, SENT_ROWS, Results
from .rule_names import RuleNameWatch
from .table import ALARMS
from .threshold_rules import Limits
from .tracker import Book

__all__ = ["AlarmProcess", "run_alarms"]

_log = logging.getLogger("edgewater.alarms")

INTERVAL_S = 1.0
DEAF = timedelta(minutes=1)
FAILING = timedelta(minutes=5)
"""After so long a part that hears nothing, and a receiver that fails, are alarms themselves."""
_LOOKS = 10
"""So many times in an interval it is looked whether rows have come."""
_PAST = timedelta(hours=1)
"""A first start judges readings from so long before."""
_KEPT_S = 60.0
_RULES_SHOWN = 100


class AlarmProcess:
    """Of the stack in `directory`, by the settings `file`. For one thread."""

    def __init__(self, file: Path, directory: Path, lake: Commits) -> None:
        self._file = file
        self._directory = directory
        self._lake = lake
        self._stored = StoredMemory(lake, ALARMS_JOB)
        self._sender = Sender()
        self._silences = Silences()
        self._stamp = locate(file).stat().st_mtime_ns
        self.rules = Rules(file)
        self._mistake = ""
        self._is_loaded = False
        self._now = self._began = self._heard_at = datetime.now(UTC)
        self._seen: object = None
        self._behind: tuple[datetime, dict[str, int]] | None = None
        self._stack_at_s = self._kept_s = 0.0

    def _load(self, now: datetime) -> None:
        """Go on from what the lake has."""
        stored, snapshot = self._stored.load(), self._stored.snapshot()
        began = stored["process", "began"].get("began")
        self._is_first = began is None
        self._began = self._began if began is None else msgspec.msgpack.decode(began)
        self._limits = Limits(stored, now - _PAST)
        self._book = Book(snapshot, self._began, now)
        self._messages = Messages(snapshot)
        self._results = [Results(one) for one in self.rules.results]
        self._register: object = None
        self._people: int | None = None

    def _use_register(self, snapshot: Snapshot, now: datetime) -> None:
        entries, rules = registered(snapshot), self.rules
        self._register, self._known = register_version(snapshot), known_devices(entries)
        self._expected = (entries.keys() - {ALL}).union(*(one.watches.named for one in rules.alarms.values()))
        self._book.use(rules, self._known, now)
        self._limits.use(rules.alarms.values(), self._known)
        self._silences.go_on(self._book.lasting("silence"))
        self._asked = Asked(self._book.lasting("asked"), now)
        self._home = None
        if rules.home_assistant is not None:
            self._home = HomeAssistant(rules.home_assistant, rules.receivers[HOME_ASSISTANT].places[0], now)

    def look(self) -> None:
        """Judge, store what is to be said, and begin to send what is due. RetryError: the lake cannot now."""
        now = self._tick()
        if self._has_new_rules() or not self._is_loaded:
            self.close(0.0)
            self._load(now)
        self._stored.snapshot()  # what this process has stored is in each that follows
        self._is_loaded = False  # after any failure it goes on from the lake
        document = self._document() if time.monotonic() >= self._stack_at_s else None
        snapshot = self._lake.snapshot()
        self._seen = snapshot.versions.get("readings"), snapshot.held_names
        if register_version(snapshot) != self._register:
            self._use_register(snapshot, now)
        self._sender.collect(self._messages, now)
        landed = None if document is None else self._judge_stack(document, snapshot, now)
        for judged in self._limits.look(snapshot, landed):
            self._book.judged(judged, now)
        for results in self._results:
            results.look(snapshot, self._messages, now)
        if self._home is not None:
            self._home.look(snapshot, self._known, self._messages, now)
        self._store(everything=self._is_first)
        self._sender.turn(self.rules, self._messages, self._book, self._tick())
        self._is_loaded = True

    def _tick(self) -> datetime:
        """The time, which orders partial rows and so must not go back."""
        self._now = max(datetime.now(UTC), self._now + timedelta.resolution)
        return self._now

    def _judge_stack(self, document: Mapping[str, Any], snapshot: Snapshot, now: datetime) -> datetime | None:
        """What does not depend on new rows; until when rows have landed, where that is known."""
        began_s, alarms, book = time.monotonic(), self.rules.alarms.values(), self._book
        deaf = deaf_parts(document)
        self._heard_at = self._heard_at if deaf else now
        book.present("silence", self._silences.look(document, alarms, self._known, self._expected), now)
        book.present("own", [*self._own(deaf, now)], now)
        if self._people != snapshot.versions.get(ALARMS):
            self._people = snapshot.versions.get(ALARMS)
            book.hear_people(snapshot, now)
        self._stack_at_s = began_s + INTERVAL_S * max(0.9, 10 * (time.monotonic() - began_s))
        landed = None if deaf else self._landed(document, now)
        if landed is not None and now - landed < DEAF:
            book.present("asked", self._asked.look(snapshot, alarms, self._known, now), now)
        return landed

    def _landed(self, document: Mapping[str, Any], now: datetime) -> datetime | None:
        """When the log ended where the workers are now; None while they are behind that."""
        partitions = document["partitions"]
        if not partitions or any(one["end"] is None for one in partitions.values()):
            return None
        at, ends = self._behind = self._behind or (now, {number: one["end"] for number, one in partitions.items()})
        if any(one["offset"] < min(one["end"], ends.get(number, 0)) for number, one in partitions.items()):
            return None
        self._behind = None
        return at

    def _own(self, deaf: list[str], now: datetime) -> Iterator[Current]:
        """That Edgewater cannot tell is told, too."""

        def own(name: str, since: datetime, after: timedelta, rules: list[Alarm], why: str, but: str = "") -> Any:
            if rules and (now - since >= after or (name, "", "", "") in self._book.open):
                to = tuple(sorted({receiver for rule in rules for receiver in rule.to} - {but}))
                to = tuple(receiver for receiver in to if not self.rules.receivers[receiver].over)
                yield Current(Alarm(name=name, kind="own", to=to, text="{why}"), "", "", since, more={"why": why})

        alarms = self.rules.alarms.values()
        if deaf:
            why = f"Nothing comes in through {', '.join(deaf)}: whether devices are silent is not known"
            yield from own(
                "Edgewater hears nothing", self._heard_at, DEAF, [a for a in alarms if a.kind == "silence"], why
            )
        for name, (since, reason) in self._sender.problems.items():
            why = f"Alarms do not reach {name}: {reason}"
            yield from own(
                f"Edgewater cannot tell {name}", since, FAILING, [a for a in alarms if name in a.to], why, name
            )

    def _store(self, *, everything: bool) -> None:
        """One transaction, where there is something to say, or it is time."""
        now = self._tick()
        self._messages.tell(self._book.events, self.rules.receivers, self._known, now)
        self._book.events.clear()
        appends = self._book.changes(now) | self._messages.changes(now)
        through = [row for results in self._results for row in results.through]
        is_due = len(through) >= ROWS_MAX or (through and time.monotonic() > self._kept_s + _KEPT_S)
        # What follows from rows is found again after a kill, so it is stored seldom.
        if not (appends or everything or is_due or time.monotonic() > self._kept_s + 10 * _KEPT_S):
            return
        if through:
            appends[SENT_ROWS] = pa.Table.from_pylist(through)
        self._stored.commit(
            appends, {**self._limits.changes(), "process": {"began": msgspec.msgpack.encode(self._began)}}
        )
        self._kept_s, self._is_first = time.monotonic(), False
        for results in self._results:
            results.through.clear()

    def _document(self) -> Mapping[str, Any]:
        """The stack's status, with every device, and the `partitions` that workers land."""
        now = look(self._directory, dict)
        document = observe(now, None)
        if any(one.kind == "silence" for one in self.rules.alarms.values()):
            document["devices"] = with_all_devices(now, document["devices"])
        running = [now.files[one["name"]] for one in document["processes"] if one["state"] == "running"]
        landing = [file["partitions"] for file in running if file.get("job") == DEFAULT_JOB]
        return {**document, "partitions": {number: one for each in landing for number, one in each.items()}}

    def _has_new_rules(self) -> bool:
        try:
            before, self._stamp = self._stamp, locate(self._file).stat().st_mtime_ns
            if before == self._stamp:
                return False
            self.rules, self._mistake = Rules(self._file), ""
        except (SettingsError, OSError) as error:
            before_mistake, self._mistake = self._mistake, f"its file to be mended; alarms stay as they were: {error}"
            if before_mistake != self._mistake:
                _log.error("the alarms stay as they were: %s", error)
            return False
        _log.info("%s was changed: %d alarms", self._file, len(self.rules.alarms))
        return True

    def has_news(self) -> bool:
        """Whether readings have come since the last look."""
        snapshot = self._lake.snapshot()
        return self._seen != (snapshot.versions.get("readings"), snapshot.held_names)

    def fields(self) -> dict[str, Any]:
        """For the status, after a look."""
        problems = [f"[to.{name}]: {why}" for name, (_, why) in self._sender.problems.items()]
        problems += [self._mistake, *self._asked.problems.values(), *(one.problem for one in self._results)]
        rules = [*self.rules.alarms.values()][:_RULES_SHOWN]
        return {
            "alarms_watched": len(self.rules.alarms),
            "alarms_open": len(self._book.open),
            "messages_waiting": sum(map(len, self._messages.waiting.values())),
            "waiting_for": "; ".join(filter(None, problems))[:2000],
            "rules": [[text[:100] for text in (one.name, one.condition, ", ".join(one.to))] for one in rules],
        }

    def close(self, timeout_s: float = 3.0) -> None:
        """Wait for what is being sent, and store how far everything is. RetryError."""
        if self._is_loaded:
            self._is_loaded = False
            self._sender.wait(timeout_s)
            self._sender.collect(self._messages, self._tick())
            self._store(everything=True)


def run_alarms(file: Path, directory: Path, run_dir: Path | None) -> int:
    """Until SIGTERM or SIGINT. SettingsError: the file; StopError: there is no lake."""
    stopping = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopping.set())
    Rules(file)  # before anything is opened
    status, fields = StatusFile(run_dir, "alarms"), dict[str, Any]()
    with opened_lake(directory, create=run_dir is not None) as lake:
        process = AlarmProcess(file, directory, lake)
        names = RuleNameWatch(lake, lambda: process.rules)
        names.start()
        failed_s = None
        while not stopping.is_set():
            try:
                process.look()
                failed_s, fields = None, process.fields() | names.fields()
                status.write(**fields, state="waiting" if fields["waiting_for"] else "running")
                for _ in range(_LOOKS):
                    if stopping.wait(INTERVAL_S / _LOOKS) or process.has_news():
                        break
            except RetryError as error:
                # For a moment that is usual: another process publishes what this one has committed.
                failed_s = failed_s or time.monotonic()
                lasts = time.monotonic() > failed_s + 2 * INTERVAL_S
                if lasts and str(error) != fields.get("waiting_for"):
                    _log.warning("alarms wait: %s", error)
                    fields["waiting_for"] = str(error)
                if lasts:
                    status.write(**fields, state="waiting")
                stopping.wait(INTERVAL_S if lasts else INTERVAL_S / _LOOKS)
        names.close()
        process.close()
    status.write(state="stopped")
    return 0
