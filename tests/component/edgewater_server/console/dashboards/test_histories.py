"""Refreshes of a range that has ended: they run no query while it stays the same, and always equal a first answer."""

import asyncio
import json
import random
import shutil
import time
from datetime import UTC, datetime
from unittest.mock import Mock, patch

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RejectError
from edgewater.system.clock import SystemClock
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console.dashboards import groups, histories
from edgewater_server.console.dashboards.document import decode_dashboard
from edgewater_server.console.dashboards.fleet import FleetReader
from edgewater_server.console.dashboards.panels import query_dashboard
from edgewater_server.console.dashboards.view import View
from lake.commits import open_commits
from lake.devices.erasure import erase_device
from lake.devices.period_deletion import DevicePeriod, delete_period
from lake.devices.registry import update_registry
from lake.query import engine
from lake.query.caches.bounded_cache import BoundedCache
from lake.tables.aggregate import partials_from
from lake.tables.schema import READINGS, READINGS_TEXT
from lake.tables.staging import PositionUpdate
from lake.user_transactions.minute_switch import MinuteSwitch
from lake.views import period_cache
from tests.component.edgewater_server.console.dashboards.test_reading_kinds import (
    BARS,
    DAY_S,
    HOUR_S,
    KINDS,
    START_S,
    STEPS,
    TIMELINE,
    TOTAL,
    ZONE,
    make_rows,
)

FROM_S, TO_S, LIVE_S = 4 * DAY_S, 10 * DAY_S, 15 * DAY_S
CUSTOMERS = {"oak": frozenset({"oak", "shared"}), "elm": frozenset({"elm", "shared"})}
DEVICES = ("oak", "elm", "shared")
LINES = {"kind": "chart", "readings": ["temperature"]}
DOOR = {"kind": "state", "reading": "door"}
PANELS = [TOTAL, BARS, LINES, STEPS, TIMELINE, DOOR]


def to_time(at_s):
    return datetime.fromtimestamp(START_S + at_s, UTC)


def to_tables(rows):
    rows = [row | {"received_at": row["ts"]} for row in rows]
    numbers = pa.Table.from_pylist([row for row in rows if "value" in row], READINGS)
    texts = pa.Table.from_pylist([row | {"value": row["text"]} for row in rows if "text" in row], READINGS_TEXT)
    return {"readings": numbers, "readings_1m": partials_from(numbers), "readings_text": texts}


def make_reports(device, times, offset=0.0):
    """Return a device's rows at these times. Its meter counts one unit an hour, and `offset` disturbs all values."""
    return [
        *make_rows(device, "energy", [(at_s, 1000 + at_s / HOUR_S + offset) for at_s in times]),
        *make_rows(device, "temperature", [(at_s, at_s % 7 + offset) for at_s in times]),
        *make_rows(device, "mode", [(at_s, f"mode {(at_s // DAY_S + offset) % 3:g}") for at_s in times]),
        *make_rows(device, "door", [(at_s, (at_s // DAY_S + offset) % 2) for at_s in times]),
    ]


def decode_panels(panels):
    return decode_dashboard(json.dumps({"version": 4, "name": "x", "panels": panels}))


class Site:
    """A lake with a console's handle, and the changes that a site goes through. Times count from START_S."""

    def __init__(self, folder, seed):
        self.path = folder / "lake"
        self.chance = random.Random(seed)
        self.now_s = LIVE_S
        self.zone = ZONE
        self.restarts = "never"
        self._open()
        self.set("*", {**KINDS, "energy.restarts": self.restarts})
        for day in range(0, LIVE_S, 5 * DAY_S):
            times = range(day, day + 5 * DAY_S, 1800)
            self.writer.write(to_tables([row for device in DEVICES for row in make_reports(device, times)]))

    def _open(self):
        self.writer = open_commits(self.path, create=True)
        self.reader = open_commits(self.path)
        self.fleets = FleetReader()

    def close(self):
        self.writer.close()
        self.reader.close()

    def refresh(self, panels=PANELS, visible=None, span=(FROM_S, TO_S)):
        snapshot = self.reader.snapshot()
        view = View(span[1] - span[0], START_S + span[1], timezone=self.zone)
        fleet = self.fleets.read(snapshot, visible)
        return query_dashboard(snapshot, fleet, decode_panels(panels), view, START_S + self.now_s)["panels"]

    def compute(self, panels=PANELS, visible=None):
        with patch.object(period_cache, "_entries", BoundedCache(0, 0)):
            return self.refresh(panels, visible)

    def set(self, device, values):
        update_registry(self.writer, {device: values}, datetime.now(UTC))

    def hold(self, rows):
        position = self.writer.read_position("readings", 0)
        update = PositionUpdate(
            job="readings", partition=0, origin_transaction=position.transaction, offset=position.offset + 1,
            topic_id="t", last_record_crc=1, state=b"",
        )  # fmt: skip
        assert self.writer.expose_uncommitted(to_tables(rows), [update])

    def make_live_rows(self):
        self.now_s += 1800
        return [row for device in DEVICES for row in make_reports(device, [self.now_s - 1800])]

    def _choose_time(self):
        """Return a time in the range, or near one of its ends."""
        margin_s = self.chance.choice([60, 1800, DAY_S, 3 * DAY_S])
        edge_s = self.chance.choice([FROM_S, TO_S, TO_S])
        return edge_s + self.chance.randrange(-margin_s, margin_s)

    def _make_late_rows(self, at_s):
        return make_reports(self.chance.choice(DEVICES), [at_s], self.chance.choice([-999.5, 0.25, 500]))

    def _choose_period(self):
        start_s = self._choose_time()
        return self.chance.choice(DEVICES), to_time(start_s - DAY_S), to_time(start_s + HOUR_S)

    def deliver_late_rows(self):
        self.writer.write(to_tables(self._make_late_rows(self._choose_time()) + self.make_live_rows()))

    def hold_late_rows(self):
        """Replace the uncommitted rows, so that earlier ones vanish as after a power loss."""
        self.hold(self._make_late_rows(self.chance.randrange(FROM_S, TO_S)))

    def hold_live_rows(self):
        self.hold(self.make_live_rows())

    def correct(self, period=None):
        where, period = "device = ? AND ts >= ? AND ts < ?", period or self._choose_period()
        with lake.Lake(self.writer).transaction() as change:
            rows = change.query(f"SELECT * REPLACE (value / 10 AS value) FROM readings WHERE {where}", period)
            change.overwrite("readings", rows.arrow(), where, period)

    def delete(self):
        device, start, end = self._choose_period()
        delete_period(self.writer, DevicePeriod(device, start, end))

    def import_history(self):
        times = range(self._choose_time() - DAY_S, TO_S + DAY_S, 5000)
        self.writer.write(to_tables(make_reports(self.chance.choice(DEVICES), times, 0.25)))

    def expire(self):
        cutoffs = sorted(self.chance.randrange(FROM_S, TO_S + DAY_S) for _ in range(3))
        tables = ("readings_1h", "readings_1m", "readings")
        ages = {table: int(time.time()) - START_S - cutoff_s for table, cutoff_s in zip(tables, cutoffs, strict=True)}
        lake.Lake(self.writer).maintain(ages | {"readings_text": ages["readings"]})

    def erase(self):
        erase_device(self.writer, self.chance.choice(DEVICES), SystemClock())

    def rename(self):
        self.set(self.chance.choice(DEVICES), {"name": f"Meter {self.chance.random()}", "energy.unit": "kWh"})

    def declare(self):
        self.restarts = self.chance.choice(sorted({"never", "daily", ""} - {self.restarts}))
        self.set("*", {"energy.restarts": self.restarts})

    def change_zone(self):
        self.zone = self.chance.choice(["UTC", "Asia/Kolkata", "America/New_York"])

    def raise_alarm(self):
        alarm = {"alarm": 1, "kind": "threshold", "state": "raised", "reading": "mode", "since": to_time(DAY_S)}
        self.writer.write({ALARMS: pa.Table.from_pylist([alarm | {"device": "shared"}], SCHEMA)})

    def restore(self, panels=PANELS):
        """Show an answer, return to a backup from before it, and give its transaction's number to other rows."""
        self.close()
        shutil.copytree(self.path, self.path.with_name("backup"))
        self._open()
        self.writer.write(to_tables(make_reports("shared", [TO_S - 900], 0.125)))
        self.refresh(panels)
        self.close()

        shutil.rmtree(self.path)
        self.path.with_name("backup").rename(self.path)
        self._open()
        self.writer.write(to_tables(self.make_live_rows()))
        self.writer.write(to_tables(self.make_live_rows()))


@pytest.fixture
def site(tmp_path, seed):
    site = Site(tmp_path, seed)
    yield site
    site.close()


@pytest.fixture
def queries(monkeypatch):
    """Count all queries of DuckDB."""
    counter = Mock(wraps=engine.plan_attempts)
    monkeypatch.setattr(engine, "plan_attempts", counter)
    return counter


def round_numbers(answer):
    """Sums depend on the order in which the files are read."""
    return json.loads(json.dumps(answer), parse_float=lambda text: float(f"{float(text):.9g}"))


@pytest.mark.timeout(900)
@pytest.mark.parametrize("is_thorough", [False, pytest.param(True, marks=pytest.mark.extended)])
def test_kept_answer_equals_a_fresh_one_after_each_change(site, is_thorough):
    site.correct(("elm", to_time(7 * DAY_S), to_time(LIVE_S)))  # After such a fall, the declaration matters.
    changes = [site.deliver_late_rows, site.hold_late_rows, site.correct, site.delete, site.declare, site.change_zone]
    if is_thorough:
        changes += [site.deliver_late_rows, site.hold_late_rows, site.hold_live_rows, site.correct, site.delete]
        changes += [site.import_history, site.rename, site.raise_alarm, site.restore]
    site.chance.shuffle(changes)
    # These leave little for other changes to change.
    changes += [site.expire, site.deliver_late_rows, site.delete, site.erase] if is_thorough else [site.erase]

    viewers = list(CUSTOMERS.values()) if is_thorough else [None]
    panels = PANELS if is_thorough else [TOTAL, BARS, LINES]
    for visible in viewers:
        site.refresh(panels, visible)
    for change in changes:
        change()
        for visible in viewers:
            kept = site.refresh(panels, visible)
            assert [panel["error"] for panel in kept if "error" in panel] == []
            assert round_numbers(kept) == round_numbers(site.compute(panels, visible)), change.__name__


def test_restored_lake_gets_no_answer_from_before(site):
    site.restore([LINES])
    assert site.refresh([LINES]) == site.compute([LINES])


def test_refresh_of_an_ended_range_runs_no_query_while_live_readings_arrive(site, queries):
    site.expire()
    site.set("spare", {"site": "works"})  # It has no readings, which could also mean that they have expired.
    first = site.refresh()
    assert queries.call_count > 0

    for deliver in (
        site.hold_live_rows,
        site.hold_live_rows,
        lambda: site.writer.write(to_tables(site.make_live_rows())),
    ):
        deliver()
        queries.reset_mock()
        totals, bars, lines, *_ = site.refresh()
        assert queries.call_count == 0

        assert [item["at"] for item in totals["values"]] == [START_S + site.now_s - 1800] * len(DEVICES)
        assert [item["use"] for item in totals["values"]] == [item["use"] for item in first[0]["values"]]
        assert [item["bars"] for item in bars["counters"]] == [item["bars"] for item in first[1]["counters"]]
        assert lines == first[2]


def test_only_a_meter_that_has_changed_is_queried_again_and_customers_get_only_their_own(site, monkeypatch):
    query_use = Mock(wraps=histories.query_use)
    monkeypatch.setattr(histories, "query_use", query_use)

    def list_queried(customer):
        query_use.reset_mock()
        totals, bars = site.refresh([TOTAL, BARS], CUSTOMERS[customer])
        assert {item["device"] for item in (*totals["values"], *bars["counters"])} == CUSTOMERS[customer]
        return [sorted(device for device, _ in call.args[1].readings) for call in query_use.call_args_list]

    assert list_queried("oak") == [["oak", "shared"]]
    assert list_queried("elm") == [["elm"]]

    site.hold(make_reports("elm", [TO_S - 900]))
    assert [list_queried(customer) for customer in ("oak", "elm", "elm")] == [[], [["elm"]], []]
    site.hold_live_rows()
    assert list_queried("elm") == [["elm"]]


def test_answer_follows_each_step_of_retention(site):
    tables = ("readings", "readings_1m", "readings_1h")
    answers = [site.refresh([LINES])]
    for cutoff_s in (5 * DAY_S, 9 * DAY_S):
        lake.Lake(site.writer).maintain(dict.fromkeys(tables, int(time.time()) - START_S - cutoff_s))
        answers.append(site.refresh([LINES]))
        assert answers[-2] != answers[-1] == site.compute([LINES])


def test_switch_of_the_minutes_to_a_view_keeps_following_the_readings(site):
    site.refresh([LINES])
    MinuteSwitch(site.writer).switch(to_view=True)
    before = site.refresh([LINES])

    site.writer.write(to_tables(make_reports("oak", [FROM_S + 1])))
    assert before != site.refresh([LINES]) == site.compute([LINES])


@pytest.mark.parametrize("error", [None, RejectError("this took too long")])
def test_total_shares_the_query_of_its_bars_also_in_a_range_that_ends_now(site, monkeypatch, error):
    query_use = Mock(wraps=histories.query_use, side_effect=error)
    monkeypatch.setattr(histories, "query_use", query_use)
    monkeypatch.setattr(groups, "WAIT_S", None)
    documents = [TOTAL, LINES, BARS | {"every": "hour"}]
    panels = decode_panels(documents).panels

    async def query(group, _lane):
        results = site.refresh([documents[panels.index(panel)] for panel in group], span=(FROM_S, LIVE_S))
        heading = dict.fromkeys(("from", "to", "step", "at", "refresh_s"), 1)
        return {**heading, "counters_and_states": ["energy"], "panels": results}

    totals, _, bars = asyncio.run(groups.answer_in_groups(panels, "all", query))["panels"]
    assert query_use.call_count == 1
    if error:
        assert totals["error"] == bars["error"] == str(error)
    else:
        hours = (LIVE_S - 1800 - FROM_S) / HOUR_S
        assert [item["use"]["total"] for item in totals["values"]] == [hours] * len(DEVICES)
        assert [item["total"] for item in bars["counters"]] == [hours] * len(DEVICES)


def test_answers_that_do_not_fit_are_computed_again(site, queries, monkeypatch):
    monkeypatch.setattr(period_cache, "_entries", BoundedCache(100, 5000))
    site.refresh([LINES])
    queries.reset_mock()
    site.refresh([LINES])
    assert queries.call_count > 0
