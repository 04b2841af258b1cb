"""A site in one thread and in simulated time, from the embedded broker to the receivers and the text of `status`.

The broker with its journal, the mapping's decoder, the worker's writer, the lake, both engines and the alarm service
are the real ones. The sockets, the log, the mail server, the webhook and the status files are simulated.
"""

import contextlib
import os
from collections import defaultdict
from typing import NamedTuple

from edgewater.limits import MIB
from edgewater.protocol.columns import build_column, timestamp_column
from edgewater.system.clock import ManualClock
from edgewater_server.alarms.delivery.delivery_queue import NotificationSender
from edgewater_server.alarms.receivers.notification import SENT
from edgewater_server.alarms.service import AlarmService
from edgewater_server.brokers.mqtt_broker.wire.incoming import Message
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_text import StatusRenderer
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.hosting.table_watch import TableWatch
from stream_jobs.ingest.mqtt_client.packets import read_arrival_us
from stream_jobs.jobs.work_size import function_time
from tests.support.data.mapped_rows import list_rows, make_decoder
from tests.support.data.statuses import parse_statuses
from tests.support.data.stream_worker import StreamWorker
from tests.support.fakes.broker_socket import encode_packet
from tests.support.fakes.ingest_status import build_ingest_status
from tests.support.fakes.journaling_broker import connect_mapping, run_broker
from tests.support.fakes.worker_fakes import NOW_US

TICK_S = 5
REQUEST_S = 0.5
"""How long the webhook takes for a message, and the mail server for a mail."""
_PRESET = 'preset = "number"\n'
_PUBACK = 0x40


class Arrival(NamedTuple):
    """A message about an alarm at a receiver."""

    at_s: float
    alarm: str
    device: str
    event: str
    number: str


class Receivers:
    """A mail server and a webhook that accept everything, but take their time."""

    def __init__(self, clock):
        self.arrivals = defaultdict(list)
        """By the kind of receiver."""
        self.mails = 0
        self._clock = clock
        self._running = []

    def start(self, attempt):
        started_s = self._clock.monotonic_s()
        is_mail = attempt.receiver.kind == "mail"
        self.mails += is_mail
        for position, message in enumerate(attempt.messages, 1):
            at_s = started_s + REQUEST_S * (1 if is_mail else position)
            fields = [message.fields[name] for name in ("alarm", "device", "event", "number")]
            self.arrivals[attempt.receiver.kind].append(Arrival(at_s, *fields))
        self._running.append((at_s, attempt))

    def answer(self):
        """Finish the attempts whose last message has arrived."""
        running, self._running = self._running, []
        for until_s, attempt in running:
            if until_s <= self._clock.monotonic_s():
                attempt.run(lambda _, messages: iter([SENT] * len(messages)))
            else:
                self._running.append((until_s, attempt))


class SimulatedSite:
    """Each `tick()` gives every service its turn, and moves the clock by TICK_S. Times are seconds from the start."""

    def __init__(self, folder, clock, lake, worker, broker, connection):
        self.clock = clock
        self.lake = lake
        self.worker = worker
        self.receivers = Receivers(clock)
        self.pause = range(0)
        """The times at which the mapping reads nothing."""
        self._folder = folder
        self._broker = broker
        self._connection = connection
        self._decoder = make_decoder(_PRESET)
        self._sql = SqlEngine(lake, clock)
        self._tables = TableWatch(lake, clock, None)
        self._step_clock = ManualClock(NOW_US)  # A slow step has its own process, so it takes no other's time.
        self._steps = None
        self.alarms = AlarmService(
            folder / "edgewater.toml",
            folder,
            lake,
            clock=clock,
            read_status=lambda _: build_ingest_status(clock.time_us() / 1e6, {}),
            sender=NotificationSender(clock, self.receivers.start),
        )

    @property
    def now_s(self):
        return round(self.clock.monotonic_s())

    def measure_delay_s(self, sent_s, arrival):
        """Return the time from a reading to its message, without the wait for a mapping that pauses."""
        return arrival.at_s - (self.pause.stop if sent_s in self.pause else sent_s)

    def start_job(self, job):
        register_job(self.lake, job)
        self._steps = StepEngine(self.lake, self._step_clock, LocalRunner(job))

    def spend(self, seconds):
        """Let the function of a step take simulated time."""
        self._step_clock.advance(seconds)
        function_time.seconds += seconds

    def publish(self, device, reading, payloads, within_s=1.0):
        """Publish with QoS 1, evenly over the last `within_s`."""
        for position, payload in enumerate(payloads, 1):
            at_us = self.clock.time_us() - round(within_s * 1e6 * (1 - position / len(payloads)))
            message = Message(f"sensors/{device}/{reading}", str(payload).encode(), qos=1)
            self._broker.router.publish(message, at_us=at_us)

    async def tick(self, *, hold):
        """With `hold`, the worker shows its new rows without committing them."""
        if self.now_s not in self.pause:
            await self._map_messages()
        self.worker.drain(hold=hold)

        self.receivers.answer()
        self.alarms.run_once()
        while self._sql.step():
            pass

        self.clock.advance(TICK_S)
        while self._step_clock.monotonic_s() < self.now_s and self._steps.step():
            pass
        self._step_clock.advance(max(0.0, self.now_s - self._step_clock.monotonic_s()))

    async def _map_messages(self):
        rows_by_device = defaultdict(list)
        await self._connection.send(b"")
        while messages := self._connection.messages:
            self._connection.received = b""
            for message in messages:
                items = self._decoder.decode(message.topic, message.payload, read_arrival_us(message.properties))
                for device, *row in list_rows(items):
                    rows_by_device[device].append(row)
            await self._connection.send(b"".join(encode_packet(_PUBACK, m.packet_id.to_bytes(2)) for m in messages))

        for device, rows in rows_by_device.items():
            times, names, values = zip(*rows, strict=True)
            columns = [build_column("name", "string", names), build_column("value", "float64", values)]
            self.worker.send_columns(device, "readings", [timestamp_column("ts", times), *columns])

    def finish_steps(self):
        while self._steps.step():
            pass
        self._steps.close()

    def query(self, sql):
        """Return what a user's query gives."""
        return [tuple(row.values()) for row in self.lake.snapshot().query(sql).dicts()]

    def list_complaints(self):
        """Return the problems and warnings that `status` prints."""
        self._tables.check()
        fields = {
            "mqtt": {"journal_problems": self._broker.mappings.list_problems()},
            "worker": {"job": "readings", "tables": self._tables.tables, "notices": self._tables.notices},
            "alarms": self.alarms.get_status_fields(),
        }
        at_s = self.clock.time_us() / 1e6
        statuses = parse_statuses({name: {"at": at_s, "pid": os.getpid(), **own} for name, own in fields.items()})
        observation = StackObservation(str(self._folder), at_s, statuses, dict.fromkeys(statuses, True), {}, {})

        lines = StatusRenderer(build_status_report(observation, None)).render().splitlines()
        return [line for line in lines if line.startswith(("problem: ", "warning: "))]


@contextlib.asynccontextmanager
async def run_site(folder, rules):
    """Yield a site with the alarm settings `rules`, a mapping for `sensors/DEVICE/READING`, and a small journal."""
    clock = ManualClock(NOW_US)
    settings = f'[[mappings]]\nname = "plant"\n{_PRESET}{rules}'
    async with run_broker(folder, settings, journal_bytes_max=MIB) as broker:
        connection = await connect_mapping(broker, "sensors/+/+")
        with (
            open_commits(folder / "lake", create=True, clock=clock) as lake,
            contextlib.closing(StreamWorker(lake, commit_delay_max_s=300, log_clock=clock)) as worker,
        ):
            site = SimulatedSite(folder, clock, lake, worker, broker, connection)
            try:
                yield site
            finally:
                site.alarms.stop_threads()
