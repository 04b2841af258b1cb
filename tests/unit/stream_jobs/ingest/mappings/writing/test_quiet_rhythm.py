"""When a mapping service flushes the rows of a quiet site, and when a worker's schedule then writes them."""

import math
import random
import statistics
from pathlib import Path
from unittest import mock

import pytest

from edgewater.limits import MIB
from edgewater.status.jobs import WorkerStatus
from edgewater.status.status_file import StatusFile, read_status
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.stack_journal import JournalAccess
from stream_jobs.ingest.mappings.writing.quiet_rhythm import QUIET_BYTES
from stream_jobs.ingest.mqtt_client.packets import Publish, encode_arrival
from stream_jobs.kafka.held_header import decode_held_s
from stream_jobs.threshold_watch import ReadingThresholds, name_column, write_thresholds
from stream_jobs.worker.consuming.record_buffer import RecordBuffer
from stream_jobs.worker.settings import WorkerSettings
from stream_jobs.worker.writing.micro_batch_schedule import MicroBatchSchedule
from tests.support.cases import as_extended
from tests.support.fakes.mapping_service import deliver, get_mqtt_source
from tests.support.fakes.outbox_site import Site

STEP_S = 0.01
BROKER_WAIT_S = 0.25
PLANT = '[[mappings]]\nname = "plant"\ntopic = "plant/+"\ndevice = "{1}"\n'


class QuietSite(Site):
    """`flushes` has the time of each flush, and for how long its headers say that it was held."""

    def __init__(self, root):
        super().__init__(root)
        self.flushes = []
        self.sent = []

    def begin(self, mappings=PLANT, **settings):
        with mock.patch.object(JournalAccess, "from_environment", return_value=JournalAccess(self.folder, "key")):
            self.start(mappings=parse_mappings(Path("m.toml"), mappings), batch_rows_max=5000, **settings)

    def send(self, payload=b'{"t": 20}', *, waited_s=0.0, qos=1):
        self.count += 1
        arrived_us = self.clock.time_us() - round(waited_s * 1e6)
        properties = encode_arrival(arrived_us, self.count.to_bytes(8) + self.start_id if qos else b"")
        properties = len(properties).to_bytes() + properties
        self.sent.append(Publish("plant/pump", payload, self.count * qos, qos, False, False, properties))
        deliver(self.service, self.sent[-1])

    def step(self):
        """Run the loop once, and return True if it has appended rows."""
        self.service._flush_if_due(self.clock.monotonic_s())
        self.service._append_and_acknowledge()
        appends = list(self.log.producer.waiting)
        if appends:
            self.flushes.append((self.clock.monotonic_s(), decode_held_s(appends[0].headers)))
            self.log.answer()
        self.take_acknowledged()
        self.clock.advance(STEP_S)
        return bool(appends)

    def measure_wait_s(self, *message, **options):
        """Send a message, and return the time until the next flush, to a tenth of a second."""
        self.send(*message, **options)
        for steps in range(1000):
            if self.step():
                return round(steps * STEP_S, 1)
        return math.inf

    def pause(self, seconds):
        for _ in range(round(seconds / STEP_S)):
            self.step()


@pytest.fixture
def site(tmp_path):
    site = QuietSite(tmp_path)
    site.begin()
    yield site
    site.service._log_writer.close()


@pytest.mark.parametrize("qos", [0, 1])
@pytest.mark.parametrize("waited_s", [0.0, 0.2])
def test_rows_wait_for_the_next_beat_counted_from_their_arrival_at_the_broker(site, qos, waited_s):
    assert site.measure_wait_s(waited_s=waited_s, qos=qos) == round(0.5 - waited_s, 1)
    assert site.measure_wait_s(waited_s=waited_s, qos=qos) == round(1.8 - waited_s, 1)
    site.pause(1)
    assert site.measure_wait_s(waited_s=waited_s, qos=qos) == 1.0

    assert [round(held_s, 1) for _, held_s in site.flushes] == [0, 1.8, 1 + waited_s]
    assert len(site.list_stored()) == 3


def test_arrival_in_the_future_does_not_prolong_the_hold(site):
    site.measure_wait_s()
    assert site.measure_wait_s(waited_s=-3600) == 1.8


def test_held_message_is_not_acknowledged_and_counts_once_after_a_kill(site):
    site.measure_wait_s(b'{"t": 1}')
    site.send(b'{"t": 2}')
    site.pause(1)
    assert (site.list_stored(), len(site.session.acknowledgements)) == ([1], 1)

    site.journal = site.sent
    site.begin()
    assert site.settle() == [1, 2]


def test_own_flush_interval_wins(site):
    site.begin(flush_interval_s=0.5)
    assert [site.measure_wait_s() for _ in range(3)] == [0.5] * 3
    assert {held_s for _, held_s in site.flushes} == {0}


def test_no_row_is_held_while_a_job_has_a_final_that_it_could_miss(site):
    def measure_waits_s(catalog):
        StatusFile(site.run_dir, "worker").write(WorkerStatus(state="running", catalog=catalog))
        site.pause(5)
        return [site.measure_wait_s() for _ in range(2)]

    assert measure_waits_s({"transaction": 1, "jobs": ["a"], "shortest_final_s": 3}) == [0.5, 1.8]
    assert measure_waits_s({"transaction": 2, "jobs": ["a"], "shortest_final_s": 1}) == [0.5, 0.5]
    assert measure_waits_s(None) == [0.5, 0.5]
    assert measure_waits_s({"transaction": 3, "jobs": []})[-1] == 1.8


def test_messages_of_another_broker_are_not_held_and_take_the_held_rows_along(site):
    site.begin(PLANT + PLANT.replace('name = "plant"', 'name = "hall"') + 'mqtt = "mqtt://127.0.0.1:2"\n')
    source = get_mqtt_source(site.service)
    site.measure_wait_s()
    site.send()

    source.sessions.reverse()
    assert [site.measure_wait_s(qos=0) for _ in range(2)] == [0.5, 0.5]
    assert len(site.list_rows()) == 4


def test_status_announces_the_hold_only_while_rows_can_be_held(site):
    def read_hold_s(*mappings, **settings):
        site.begin(*mappings, **settings)
        site.service._write_status("running")
        return read_status(site.run_dir, "mapping").get("hold_s", 0)

    assert read_hold_s() == 2
    assert read_hold_s(flush_interval_s=0.5) == 0
    assert read_hold_s(PLANT + 'mqtt = "mqtt://127.0.0.1:2"\n') == 0


def test_stop_flushes_held_rows(site):
    site.begin(stop_timeout_s=0)
    site.measure_wait_s()
    site.send()
    site.pause(1)
    assert len(site.list_rows()) == 1

    site.service._shut_down()
    site.log.answer()
    assert len(site.list_rows()) == 2


@pytest.mark.parametrize(
    ("mappings", "name", "template"),
    [
        (PLANT, "t", b'{"t": %d, "other": 1}'),
        (PLANT, "t", b"[" + b'{"t": 20},' * 40 + b'{"t": %d}]'),
        (PLANT + 'stream = "ovens"\ncolumns = { t = "float64" }', name_column("ovens", "t"), b'{"t": %d}'),
    ],
    ids=["reading", "array", "column"],
)
def test_value_that_crosses_a_threshold_is_flushed_at_once(site, mappings, name, template):
    site.begin(mappings)
    write_thresholds(site.run_dir, {name: ReadingThresholds([80])})
    assert [site.measure_wait_s(template % value) for value in (20, 21, 22, 95)] == [0, 1.8, 1.8, 0]


def test_flapping_value_is_flushed_no_more_often_than_without_the_rhythm(site):
    write_thresholds(site.run_dir, {"t": ReadingThresholds([80])})
    assert [site.measure_wait_s(b'{"t": %d}' % value) for value in (20, 95, 20, 95)] == [0, 0.5, 0.5, 0.5]


@pytest.mark.parametrize("values", [(b'"eco"', b'"eco"', b'"heat"'), (b'"OFF"', b'"OFF"', b'"ON"')])
def test_changed_state_is_flushed_at_once(site, values):
    write_thresholds(site.run_dir, {"mode": ReadingThresholds([1])})
    assert [site.measure_wait_s(b'{"mode": %s}' % value) for value in values] == [0, 1.8, 0]


@pytest.mark.parametrize("value", [b"0", b'"heat"'])
def test_confirmation_is_flushed_at_once_even_if_it_is_unchanged(site, value):
    write_thresholds(site.run_dir, {"power": ReadingThresholds(is_confirmation=True)})
    for _ in range(2):
        assert site.measure_wait_s(b'{"power": %s}' % value) == 0
        assert site.measure_wait_s() == 1.8


def test_neither_a_burst_nor_its_end_is_held(site):
    site.measure_wait_s()
    assert site.measure_wait_s(b'{"t": 20}'.ljust(QUIET_BYTES)) == 0.5
    assert [site.measure_wait_s(), site.measure_wait_s()] == [0.5, 1.8]


def test_messages_without_rows_end_the_hold_that_delays_their_acknowledgements(site):
    ignored = b"{}".ljust(QUIET_BYTES)
    site.measure_wait_s()
    site.send(ignored)
    assert site.measure_wait_s() == 1.8

    site.send()
    assert site.measure_wait_s(ignored) == 0.5


def measure_delays_s(site, arrivals_s, broker_wait_s, *, has_agent):
    """Return each message's time until its micro-batch, and their number. An agent's records arrive all the time."""
    clock = site.clock
    schedule = MicroBatchSchedule(WorkerSettings(), RecordBuffer(MIB), clock, None)
    start_s = clock.monotonic_s()
    future = [start_s + at_s for at_s in reversed(arrivals_s)]
    in_broker, in_mapping, in_worker, delays_s = [], [], [], []
    micro_batches = 0

    while len(delays_s) < len(arrivals_s):
        now_s = clock.monotonic_s()
        while future and future[-1] <= now_s:
            in_broker.append(future.pop())
        if in_broker and now_s >= in_broker[0] + broker_wait_s:
            for at_s in in_broker:
                site.send(waited_s=now_s - at_s)
            in_mapping, in_broker = in_mapping + in_broker, []

        has_flushed = site.step()
        if (has_flushed or has_agent) and not schedule.arrived.is_set():
            schedule.on_first_record()
        if has_flushed:
            assert now_s - in_mapping[0] < 1.9
            in_worker, in_mapping = in_worker + in_mapping, []
            if held_s := site.flushes[-1][1]:
                schedule.on_held_record(held_s)

        if schedule.arrived.is_set() and now_s >= schedule._get_next_due_s():
            schedule._last_micro_batch_s = now_s
            schedule.on_micro_batch_done()
            delays_s += [now_s - at_s for at_s in in_worker]
            in_worker = []
            micro_batches += 1
    return delays_s, micro_batches


@pytest.mark.parametrize("has_agent", [True, *as_extended(False)])
@pytest.mark.parametrize("messages_per_s", [10, *as_extended(1, 0.3)])
def test_waits_of_broker_mapping_and_worker_do_not_add_up(site, seed, messages_per_s, has_agent):
    generator = random.Random(seed)
    arrivals_s = sorted(generator.uniform(0, 120) for _ in range(round(120 * messages_per_s)))
    delays_s, micro_batches = measure_delays_s(site, arrivals_s, BROKER_WAIT_S, has_agent=has_agent)
    flushes = len(site.flushes)

    site.begin(flush_interval_s=0.5)
    site.pause(0.1)  # The start sends the outbox again.
    unheld_delays_s, unheld_micro_batches = measure_delays_s(site, arrivals_s, 0, has_agent=has_agent)
    print(
        "FIG",
        messages_per_s,
        has_agent,
        flushes / 120,
        (len(site.flushes) - flushes) / 120,
        statistics.mean(delays_s),
        statistics.mean(unheld_delays_s),
        max(delays_s),
        max(unheld_delays_s),
        micro_batches,
        unheld_micro_batches,
    )

    assert statistics.mean(delays_s) <= 1.1 * statistics.mean(unheld_delays_s)
    assert max(delays_s) <= 1.1 * max(unheld_delays_s)
    assert flushes <= 120 / 1.6
    assert micro_batches <= 1.2 * unheld_micro_batches
