"""Evaluate alarm rules and send notifications (`edgewater alarms run`).

Guarantees: alarms, their notifications and the evaluators' state are stored in one transaction. After a crash at any
point, the service resumes from the last one. The settings file is reloaded whenever a valid version is saved.

Limits: rules are evaluated when new readings arrive, and otherwise every INTERVAL_S.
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
from edgewater.text.plurals import count_of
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
"""A broker, bridge or mapping that is down for this long raises a built-in alarm."""
FAILING = timedelta(minutes=5)
"""A receiver that fails for this long raises a built-in alarm."""
_LOOKS = 10
"""How often the service checks for new readings in each INTERVAL_S."""
_PAST = timedelta(hours=1)
"""On its first start, the service also evaluates readings that are up to this old."""
_KEPT_S = 60.0
_RULES_SHOWN = 100


class AlarmProcess:
    """Runs the alarm rules in `file` for the stack in `directory`. It is not thread-safe."""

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
        """Restore all state from the lake."""
        stored = self._stored.load()
        snapshot = self._stored.snapshot()
        first_run_at = stored["process", "began"].get("began")
        self._is_first = first_run_at is None
        self._began = self._began if first_run_at is None else msgspec.msgpack.decode(first_run_at)
        self._limits = Limits(stored, now - _PAST)
        self._book = Book(snapshot, self._began, now)
        self._messages = Messages(snapshot)
        self._results = [Results(result) for result in self.rules.results]
        self._register: object = None
        self._people: int | None = None

    def _use_register(self, snapshot: Snapshot, now: datetime) -> None:
        """Pass the current rules and device registry to the tracker and the evaluators."""
        entries = registered(snapshot)
        rules = self.rules
        self._register = register_version(snapshot)
        self._known = known_devices(entries)
        self._expected = (entries.keys() - {ALL}).union(*(rule.watches.named for rule in rules.alarms.values()))
        self._book.use(rules, self._known, now)
        self._limits.use(rules.alarms.values(), self._known)
        self._silences.go_on(self._book.lasting("silence"))
        self._asked = Asked(self._book.lasting("asked"), now)
        self._home = None
        if rules.home_assistant is not None:
            self._home = HomeAssistant(rules.home_assistant, rules.receivers[HOME_ASSISTANT].places[0], now)

    def look(self) -> None:
        """Evaluate the rules, store the changes, and start sending the notifications that are due.

        Raise RetryError if the lake is temporarily unavailable.
        """
        now = self._tick()
        if self._has_new_rules() or not self._is_loaded:
            self.close(0.0)
            self._load(now)
        self._stored.snapshot()  # Every later snapshot then includes this process's own commits.
        self._is_loaded = False  # After any failure below, the state is reloaded from the lake.
        document = self._document() if time.monotonic() >= self._stack_at_s else None
        snapshot = self._lake.snapshot()
        self._seen = snapshot.versions.get("readings"), snapshot.held_names
        if register_version(snapshot) != self._register:
            self._use_register(snapshot, now)
        self._sender.collect(self._messages, now)
        committed_until = None if document is None else self._judge_stack(document, snapshot, now)
        for evaluation in self._limits.look(snapshot, committed_until):
            self._book.judged(evaluation, now)
        for exporter in self._results:
            exporter.look(snapshot, self._messages, now)
        if self._home is not None:
            self._home.look(snapshot, self._known, self._messages, now)
        self._store(everything=self._is_first)
        self._sender.turn(self.rules, self._messages, self._book, self._tick())
        self._is_loaded = True

    def _tick(self) -> datetime:
        """Return a strictly increasing time. It orders the tables' partial rows, so it must never go back."""
        self._now = max(datetime.now(UTC), self._now + timedelta.resolution)
        return self._now

    def _judge_stack(self, document: Mapping[str, Any], snapshot: Snapshot, now: datetime) -> datetime | None:
        """Evaluate the no-data, built-in and query rules, and apply users' acknowledgements and mutes.

        Return the time up to which received rows are in the lake, or None if that is unknown.
        """
        started_s = time.monotonic()
        alarms = self.rules.alarms.values()
        tracker = self._book
        disconnected = deaf_parts(document)
        self._heard_at = self._heard_at if disconnected else now
        tracker.present("silence", self._silences.look(document, alarms, self._known, self._expected), now)
        tracker.present("own", [*self._own(disconnected, now)], now)
        if self._people != snapshot.versions.get(ALARMS):
            self._people = snapshot.versions.get(ALARMS)
            tracker.hear_people(snapshot, now)
        self._stack_at_s = started_s + INTERVAL_S * max(0.9, 10 * (time.monotonic() - started_s))
        committed_until = None if disconnected else self._landed(document, now)
        if committed_until is not None and now - committed_until < DEAF:
            tracker.present("asked", self._asked.look(snapshot, alarms, self._known, now), now)
        return committed_until

    def _landed(self, document: Mapping[str, Any], now: datetime) -> datetime | None:
        """Return the time at which the log's end offsets were sampled, once the workers have reached those offsets.

        Return None while the workers are still behind.
        """
        partitions = document["partitions"]
        if not partitions or any(partition["end"] is None for partition in partitions.values()):
            return None
        at, ends = self._behind = self._behind or (
            now,
            {number: partition["end"] for number, partition in partitions.items()},
        )
        if any(
            partition["offset"] < min(partition["end"], ends.get(number, 0)) for number, partition in partitions.items()
        ):
            return None
        self._behind = None
        return at

    def _own(self, disconnected: list[str], now: datetime) -> Iterator[Current]:
        """Yield alarms about Edgewater itself: disconnected services and failing receivers."""

        def raise_after(
            name: str, since: datetime, after: timedelta, rules: list[Alarm], text: str, except_receiver: str = ""
        ) -> Any:
            if rules and (now - since >= after or (name, "", "", "") in self._book.open):
                to = tuple(sorted({receiver for rule in rules for receiver in rule.to} - {except_receiver}))
                to = tuple(receiver for receiver in to if not self.rules.receivers[receiver].over)
                yield Current(Alarm(name=name, kind="own", to=to, text="{why}"), "", "", since, more={"why": text})

        alarms = self.rules.alarms.values()
        if disconnected:
            text = f"No data arrives through {', '.join(disconnected)}: silent devices cannot be detected"
            yield from raise_after(
                "Edgewater hears nothing",
                self._heard_at,
                DEAF,
                [alarm for alarm in alarms if alarm.kind == "silence"],
                text,
            )
        for name, (since, reason) in self._sender.problems.items():
            text = f"Alarms do not reach {name}: {reason}"
            yield from raise_after(
                f"Edgewater cannot tell {name}",
                since,
                FAILING,
                [alarm for alarm in alarms if name in alarm.to],
                text,
                name,
            )

    def _store(self, *, everything: bool) -> None:
        """Commit all changes in one transaction, if there are new events or a periodic save is due."""
        now = self._tick()
        self._messages.tell(self._book.events, self.rules.receivers, self._known, now)
        self._book.events.clear()
        appends = self._book.changes(now) | self._messages.changes(now)
        delivered = [row for exporter in self._results for row in exporter.through]
        is_due = len(delivered) >= ROWS_MAX or (delivered and time.monotonic() > self._kept_s + _KEPT_S)
        # Threshold state can be rebuilt from the readings after a crash, so it is saved only every ten minutes.
        if not (appends or everything or is_due or time.monotonic() > self._kept_s + 10 * _KEPT_S):
            return
        if delivered:
            appends[SENT_ROWS] = pa.Table.from_pylist(delivered)
        self._stored.commit(
            appends, {**self._limits.changes(), "process": {"began": msgspec.msgpack.encode(self._began)}}
        )
        self._kept_s = time.monotonic()
        self._is_first = False
        for exporter in self._results:
            exporter.through.clear()

    def _document(self) -> Mapping[str, Any]:
        """Return the stack's status with the default job's `partitions`, and with all devices if a rule needs them."""
        stack = look(self._directory, dict)
        document = observe(stack, None)
        if any(item.kind == "silence" for item in self.rules.alarms.values()):
            document["devices"] = with_all_devices(stack, document["devices"])
        running = [stack.files[item["name"]] for item in document["processes"] if item["state"] == "running"]
        worker_partitions = [file["partitions"] for file in running if file.get("job") == DEFAULT_JOB]
        return {
            **document,
            "partitions": {number: item for partitions in worker_partitions for number, item in partitions.items()},
        }

    def _has_new_rules(self) -> bool:
        """Reload the settings file if it has changed. Return True if new rules were loaded."""
        try:
            previous_mtime_ns, self._stamp = self._stamp, locate(self._file).stat().st_mtime_ns
            if previous_mtime_ns == self._stamp:
                return False
            self.rules = Rules(self._file)
            self._mistake = ""
        except (SettingsError, OSError) as error:
            previous_error = self._mistake
            self._mistake = f"the alarms file is invalid; the previous rules stay active: {error}"
            if previous_error != self._mistake:
                _log.error("%s", self._mistake)
            return False
        _log.info("%s was changed: %s", self._file, count_of(len(self.rules.alarms), "alarm"))
        return True

    def has_news(self) -> bool:
        """Return True if readings have arrived since the last `run_once()`."""
        snapshot = self._lake.snapshot()
        return self._seen != (snapshot.versions.get("readings"), snapshot.held_names)

    def fields(self) -> dict[str, Any]:
        """Return the fields for the status file. Call `run_once()` first."""
        problems = [f"[to.{name}]: {reason}" for name, (_, reason) in self._sender.problems.items()]
        problems += [self._mistake, *self._asked.problems.values(), *(item.problem for item in self._results)]
        rules = [*self.rules.alarms.values()][:_RULES_SHOWN]
        return {
            "alarms_watched": len(self.rules.alarms),
            "alarms_open": len(self._book.open),
            "messages_waiting": sum(map(len, self._messages.waiting.values())),
            "waiting_for": "; ".join(filter(None, problems))[:2000],
            "rules": [[text[:100] for text in (item.name, item.condition, ", ".join(item.to))] for item in rules],
        }

    def close(self, timeout_s: float = 3.0) -> None:
        """Wait for deliveries in progress, then store all state. Raise RetryError if the lake is unavailable."""
        if self._is_loaded:
            self._is_loaded = False
            self._sender.wait(timeout_s)
            self._sender.collect(self._messages, self._tick())
            self._store(everything=True)


def run_alarms(file: Path, directory: Path, run_dir: Path | None) -> int:
    """Run the service until SIGTERM or SIGINT, and return the exit code.

    Raises:
        SettingsError: the settings file is invalid.
        StopError: there is no lake.
    """
    stopping = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopping.set())
    Rules(file)  # Validate the file before anything is opened.
    status = StatusFile(run_dir, "alarms")
    fields: dict[str, Any] = {}
    with opened_lake(directory, create=run_dir is not None) as lake:
        service = AlarmProcess(file, directory, lake)
        names = RuleNameWatch(lake, lambda: service.rules)
        names.start()
        failed_s = None
        while not stopping.is_set():
            try:
                service.look()
                failed_s = None
                fields = service.fields() | names.fields()
                status.write(**fields, state="waiting" if fields["waiting_for"] else "running")
                for _ in range(_LOOKS):
                    if stopping.wait(INTERVAL_S / _LOOKS) or service.has_news():
                        break
            except RetryError as error:
                # A brief failure is normal while another process publishes this one's commit.
                failed_s = failed_s or time.monotonic()
                is_persistent = time.monotonic() > failed_s + 2 * INTERVAL_S
                if is_persistent and str(error) != fields.get("waiting_for"):
                    _log.warning("alarm evaluation is delayed: %s", error)
                    fields["waiting_for"] = str(error)
                if is_persistent:
                    status.write(**fields, state="waiting")
                stopping.wait(INTERVAL_S if is_persistent else INTERVAL_S / _LOOKS)
        names.close()
        service.close()
    status.write(state="stopped")
    return 0
