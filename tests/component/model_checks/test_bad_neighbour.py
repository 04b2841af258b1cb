"""Beside a faulty device, a freezer's rows and alarms stay exact and timely, and `status` names the faulty one.

This carries `tests/property/test_odd_batches.py` on to the broker, the steps, the alarms and `status`. The seed decides
the values, the times and sizes of the faults, which rows are committed at once, and when the worker restarts.
"""

import asyncio
import random
from collections import defaultdict
from itertools import accumulate
from types import SimpleNamespace

import pytest

from edgewater.errors import RejectError
from stream_jobs.engine.steps import status as step_status
from stream_jobs.jobs.job import Job
from tests.property.test_odd_batches import plan_odd_traffic, set_up_site
from tests.support.fakes.simulated_site import TICK_S, run_site

DURATION_S = 190
MAILS_PER_HOUR = 6
DELAYS_MAX_S = {"http": 20, "mail": 20}
"""From a reading to its message. A mail waits 10 s for company, and a webhook first finishes its running attempt."""
MODEL_S = 0.05
BILLS = """SELECT device, time_bucket(INTERVAL '1 day', ts) AS day, sum(value * 1000)::INTEGER AS wh
    FROM readings WHERE name = 'kwh' GROUP BY ALL"""
RULES = f"""
[mail]
server = "smtp://127.0.0.1:1"
from = "alarms@site.example"
[to.operator]
mail = "operator@site.example"
per_hour = {MAILS_PER_HOUR}
[to.hook]
http = "http://127.0.0.1:1"
[[alarms]]
name = "too warm"
reading = "temperature"
above = 8
to = ["operator", "hook"]
"""


def draw_time(generator, first_s, last_s):
    return generator.randrange(first_s, last_s + 1, TICK_S)


class Freezer:
    """The healthy device. It is too warm once before the faults, and once during them."""

    def __init__(self, generator):
        self.fails_s = draw_time(generator, 125, 135)
        self.changes = {
            draw_time(generator, 5, 10): "raised",
            draw_time(generator, 30, 35): "ended",
            self.fails_s: "raised",
            draw_time(generator, 155, 160): "ended",
        }
        self.sent = defaultdict(list)
        self._generator = generator
        self._is_warm = False

    def act(self, site):
        self._is_warm ^= site.now_s in self.changes
        temperature = self._generator.randint(9, 20) if self._is_warm else self._generator.randint(-25, -15)
        for name, value in {"temperature": temperature, "kwh": self._generator.randint(1, 9), "level": 1}.items():
            site.publish("freezer", name, [value])
            self.sent[name].append(value)


class Neighbour:
    """A faulty device. `named_within_s` into its fault, `status` must have a line with its name and `subject`."""

    device = ""
    subject = ""
    named_within_s = 0
    rules = ""

    def __init__(self, generator, freezer):
        self.generator = generator
        self.starts_s = draw_time(generator, 45, 55)

    def check(self, site):
        """Check what is promised to the faulty device itself."""


class FlappingSensor(Neighbour):
    """It hovers at the limit, and makes messages faster than the webhook takes them."""

    device = "loose"
    subject = "too warm"
    named_within_s = 30

    def act(self, site):
        if site.now_s >= self.starts_s:
            site.publish(self.device, "temperature", [7.9, 8.1] * self.generator.randint(10, 14), within_s=TICK_S)

    def check(self, site):
        arrivals = [arrival for arrival in site.receivers.arrivals["http"] if arrival.device == self.device]
        assert {arrival.event for arrival in arrivals} == {"raised", "ended"}

        # An alarm that is over by the time it is detected has only an end.
        order = [(int(arrival.number), arrival.event == "ended") for arrival in arrivals]
        assert order == sorted(set(order)), "its messages are out of order"


class RepeatingButton(Neighbour):
    """It sends each press many times. The rule that does not merge them runs into its rate limit."""

    device = "doorbell"
    subject = "each match"
    named_within_s = 60
    _RULE = '[[alarms]]\nname = "{}"\nreading = "pressed"\nequals = 1\nlasts = "5m"\nto = "hook"\n'
    rules = _RULE.format("each match") + _RULE.format("each press") + 'merge_within = "2s"\n'

    def __init__(self, generator, freezer):
        super().__init__(generator, freezer)
        self._presses_s = [*range(self.starts_s, self.starts_s + 60, 15), freezer.fails_s - TICK_S]

    def act(self, site):
        if site.now_s in self._presses_s:
            site.publish(self.device, "pressed", [1, 0] * self.generator.randint(7, 20))

    def check(self, site):
        arrivals = site.receivers.arrivals["http"]
        raised = [arrival for arrival in arrivals if (arrival.alarm, arrival.event) == ("each press", "raised")]
        assert len(raised) == len(self._presses_s), "each press must raise one alarm"
        for press_s, arrival in zip(self._presses_s, raised, strict=True):
            assert 0 < site.measure_delay_s(press_s, arrival) <= DELAYS_MAX_S["http"]


class ImpossibleValue(Neighbour):
    """A meter whose bus fails once. The value does not fit the cast in BILLS."""

    device = "meter-7"
    subject = "table bills"
    named_within_s = 70  # Stored tables are refreshed once a minute.

    def act(self, site):
        site.publish(self.device, "kwh", [4294967295 if site.now_s == self.starts_s else 1])


class SensorInALoop(Neighbour):
    """It fills the journal while the mapping pauses, just as the freezer fails."""

    device = "looping"
    subject = "journal"
    named_within_s = TICK_S
    _PAUSE_S = 15

    def __init__(self, generator, freezer):
        super().__init__(generator, freezer)
        self.starts_s = freezer.fails_s - draw_time(generator, 5, 10)

    def act(self, site):
        if site.now_s == self.starts_s:
            site.pause = range(self.starts_s, self.starts_s + self._PAUSE_S)
        if site.now_s in site.pause:
            site.publish(self.device, "state", ["1." + "0" * 998] * self.generator.randint(1200, 1500))


class FloodingKey(Neighbour):
    """It gives the step about two minutes of work at once."""

    device = "flooding"
    subject = "table scores"
    named_within_s = 15

    def __init__(self, generator, freezer):
        super().__init__(generator, freezer)
        self._rows = generator.randint(2000, 2400)

    def act(self, site):
        if site.now_s == self.starts_s:
            site.publish(self.device, "level", [1] * self._rows)

    def check(self, site):
        assert list_scores(site, self.device) == [*range(1, self._rows + 1)]


class OddBatches(Neighbour):
    """An agent that sends the odd batches. They go straight to the log, and their dead letters name it."""

    def __init__(self, generator, freezer):
        super().__init__(generator, freezer)
        self._runs = plan_odd_traffic(generator)

    def act(self, site):
        if site.now_s >= self.starts_s:
            for run in self._runs[:3]:
                for stream, columns in run:
                    site.worker.send_columns("odd", stream, columns)
            del self._runs[:3]

    def check(self, site):
        assert not self._runs
        assert site.query("SELECT DISTINCT device FROM dead_letters") == [("odd",)]


FAULTS = [FlappingSensor, RepeatingButton, ImpossibleValue, SensorInALoop, FloodingKey]


def build_job(site):
    job = Job("plant")
    job.sql("bills", BILLS, stored=True)

    @job.step(stream="readings", table="scores", key="device", state={"total": 0.0})
    def score(row, state):
        if row["name"] != "level":
            return None
        site.spend(MODEL_S)
        state["total"] += row["value"]
        return {"total": state["total"]}

    return job


def list_scores(site, device):
    return [total for (total,) in site.query(f"SELECT total FROM scores WHERE device = '{device}' ORDER BY ts")]


def check_rows(site, freezer):
    stored = defaultdict(list)
    for name, value in site.query("SELECT name, value FROM readings WHERE device = 'freezer' ORDER BY ts"):
        stored[name].append(value)
    assert stored == freezer.sent, f"the freezer's rows at {site.now_s} s"


def check_bills(site, freezer, neighbours):
    """The freezer's bill is current. After an impossible value, a query of all devices fails and names the meter."""
    total = 1000 * sum(freezer.sent["kwh"])
    meter = next((neighbour for neighbour in neighbours if isinstance(neighbour, ImpossibleValue)), None)
    all_bills = "SELECT device, sum(wh) FROM bills GROUP BY device"

    if meter is None or site.now_s < meter.starts_s:
        bills = dict(site.query(all_bills))
        assert bills.keys() == ({"freezer", meter.device} if meter else {"freezer"})
        assert bills["freezer"] == total
        return

    assert site.query("SELECT sum(wh) FROM bills WHERE device = 'freezer'") == [(total,)]
    if site.now_s >= meter.starts_s + meter.named_within_s:  # Until then, each query would search for the device.
        with pytest.raises(RejectError, match=meter.device):
            site.query(all_bills)


def check_alarms(site, freezer):
    for kind, delay_max_s in DELAYS_MAX_S.items():
        arrivals = [arrival for arrival in site.receivers.arrivals[kind] if arrival.device == "freezer"]
        assert [arrival.event for arrival in arrivals] == [*freezer.changes.values()], f"{kind}: {arrivals}"
        assert len({arrival.number for arrival in arrivals}) == 2

        for sent_s, arrival in zip(freezer.changes, arrivals, strict=True):
            assert 0 < site.measure_delay_s(sent_s, arrival) <= delay_max_s, f"the {kind} message is late"
    assert site.receivers.mails <= MAILS_PER_HOUR


def check_status(complaints, neighbours):
    """`complaints` has the problems and warnings by time."""
    first_fault_s = min(neighbour.starts_s for neighbour in neighbours)
    assert not [line for at_s, lines in complaints.items() for line in lines if at_s <= first_fault_s]
    assert not [line for lines in complaints.values() for line in lines if "freezer" in line]

    for neighbour in neighbours:
        if neighbour.device:
            lines = complaints[neighbour.starts_s + neighbour.named_within_s]
            is_named = any(neighbour.device in line and neighbour.subject in line for line in lines)
            assert is_named, f"status does not name {neighbour.device}: {lines}"


async def run_beside(faults, folder, seed, monkeypatch):
    generator = random.Random(seed)
    freezer = Freezer(generator)
    neighbours = [fault(generator, freezer) for fault in faults]

    async with run_site(folder, RULES + "".join(neighbour.rules for neighbour in neighbours)) as site:
        # The status of a step compares its progress with the system's clock.
        monkeypatch.setattr(step_status, "time", SimpleNamespace(time_ns=lambda: site.clock.time_us() * 1000))
        if OddBatches in faults:
            set_up_site(site.lake)
        site.start_job(build_job(site))

        complaints = {}
        while site.now_s < DURATION_S:
            for device in (*neighbours, freezer):
                device.act(site)
            if generator.random() < 0.1:
                site.worker.restart()
            is_paused = site.now_s in site.pause
            await site.tick(hold=site.now_s > 0 and generator.random() < 0.5)

            complaints[site.now_s] = site.list_complaints()
            if not is_paused:
                check_rows(site, freezer)
                check_bills(site, freezer, neighbours)

        # A flood may delay the step's results for other keys, but not change them.
        site.finish_steps()
        assert list_scores(site, "freezer") == [*accumulate(freezer.sent["level"])]
        check_alarms(site, freezer)
        check_status(complaints, neighbours)
        for neighbour in neighbours:
            neighbour.check(site)


@pytest.mark.extended  # The next test makes the same checks for all faults together.
@pytest.mark.parametrize("fault", FAULTS)
def test_faulty_device_is_named_and_holds_back_no_other(fault, tmp_path, seed, monkeypatch):
    asyncio.run(run_beside([fault], tmp_path, seed, monkeypatch))


def test_all_faults_at_once_hold_back_no_healthy_device(tmp_path, seed, monkeypatch):
    asyncio.run(run_beside([*FAULTS, OddBatches], tmp_path, seed, monkeypatch))


@pytest.mark.extended
@pytest.mark.parametrize("offset", range(1, 13))
def test_random_faults_together_hold_back_no_healthy_device(offset, tmp_path, seed, monkeypatch):
    generator = random.Random(seed + offset)
    faults = generator.sample([*FAULTS, OddBatches], generator.randint(1, 4))
    asyncio.run(run_beside(faults, tmp_path, seed + offset, monkeypatch))
