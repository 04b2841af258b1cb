"""A rule whose query is slow. An event holds the query, so no test depends on how long anything takes."""

import threading
from datetime import UTC, datetime

import pytest

from edgewater.errors import RejectError, RetryError
from edgewater.status.status_file import StatusFile
from edgewater.system.clock import SystemClock
from edgewater_server.alarms import process, service
from edgewater_server.alarms.definition.rules_file import RulesFile
from edgewater_server.alarms.pass_pause import PassPause
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.standby.links import AlarmLinks
from edgewater_server.alarms.standby.ownership import FileOwnership
from lake.devices.registry import update_registry
from lake.query.errors import QueryCancelledError
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.stores.wake_ups import Waiter
from stream_jobs.jobs.state_store import StateTakenError
from stream_jobs.lake_probe import LakeProbe
from tests.component.edgewater_server.alarms.test_late_rows import Site
from tests.support.cases import as_extended
from tests.support.fakes.ingest_status import build_ingest_status
from tests.support.wait import DEADLINE_S, until

SLOW = "sql = \"SELECT 'slow' AS device\"\n"
QUICK = "sql = \"SELECT 'quick' AS device\"\n"
HIGH = 'reading = "level"\nabove = 80\n'


class HeldQuery:
    """A query that waits until it is released or cancelled."""

    def __init__(self, cancel):
        self.cancel = cancel or threading.Event()
        self.thread = threading.current_thread()
        self.released = threading.Event()
        self.outcome = None

    def release(self, outcome=None):
        """Let it end, with an error or the result of other SQL if `outcome` is given."""
        self.outcome = outcome
        self.released.set()
        self.thread.join(DEADLINE_S)


@pytest.fixture
def held(monkeypatch):
    """Hold each query that mentions `slow`, and provide the list of these."""
    queries = []
    run_query = InternalSnapshot.query

    def query(snapshot, sql, *arguments, **options):
        if "'slow'" in sql:
            entry = HeldQuery(options.get("cancel"))
            queries.append(entry)
            until(lambda: entry.released.is_set() or entry.cancel.is_set(), 10 * DEADLINE_S)
            if entry.cancel.is_set():
                raise QueryCancelledError("the query was cancelled")
            if isinstance(entry.outcome, Exception):
                raise entry.outcome
            sql = entry.outcome or sql
        return run_query(snapshot, sql, *arguments, **options)

    monkeypatch.setattr(InternalSnapshot, "query", query)
    yield queries
    for entry in queries:
        entry.release()


class ImpatientSite(Site):
    """Its service waits for no query."""

    def start(self, *rules):
        self.write_rules(*rules)
        self.service = AlarmService(
            self.file, self.folder, self.lake, clock=self.clock, read_status=self._read_status, query_wait_s=0.0
        )
        self.service.run_once()


@pytest.fixture
def site(tmp_path, held):
    site = ImpatientSite(tmp_path)
    with site.lake:
        yield site
        if hasattr(site, "service"):
            site.service.stop_threads(DEADLINE_S)


def wait_for_query(held, number):
    until(lambda: len(held) >= number, what=f"query {number}")
    return held[number - 1]


def list_raised(site):
    return {row["device"] for row in site.select("edgewater_alarms") if row["state"] == "raised"}


@pytest.mark.parametrize("ending", ["stopped", "fenced"])
def test_process_raises_other_alarms_during_a_query_and_cancels_it_at_its_end(site, held, monkeypatch, ending):
    def read_status(*_):
        return build_ingest_status(datetime.now(UTC).timestamp(), {})

    def fail_as_fenced(_):
        raise StateTakenError("another service has written")

    monkeypatch.setattr(service, "read_ingest_status", read_status)
    site.clock.jump((datetime.now(UTC) - site.now).total_seconds())
    site.write_rules(SLOW, QUICK, HIGH)
    stopping = threading.Event()
    ownership = FileOwnership(site.folder)
    alarms = process._AlarmProcess(
        RulesFile(site.file, SystemClock()), site.folder, site.lake, ownership, StatusFile(None, "alarms"), stopping,
        links=AlarmLinks(LakeProbe(site.lake.storage)), pause=PassPause(stopping, Waiter(), is_woken=False),
    )  # fmt: skip
    loop = threading.Thread(target=alarms.run)
    loop.start()

    try:
        query = wait_for_query(held, 1)
        site.send("tank", {0: 95})
        until(lambda: list_raised(site) == {"tank", "quick"}, what="the other alarms")

        if ending == "fenced":
            monkeypatch.setattr(AlarmService, "run_once", fail_as_fenced)
        else:
            stopping.set()
        until(query.cancel.is_set, what="the cancellation")
    finally:
        stopping.set()
        for entry in held:
            entry.released.set()
        loop.join(DEADLINE_S)
        ownership.release()


def test_durations_are_measured_between_the_starts_of_queries(site, held):
    def run_next_query(took_s, outcome=None):
        number = len(held) + 1
        site.advance(100)
        started = site.now
        query = wait_for_query(held, number)
        site.advance(took_s)
        query.release(outcome)
        return started, site.advance(1)

    no_rows = "SELECT 'x' AS device WHERE false"
    site.start(SLOW + 'for = "110s"\nends_after = "110s"\n')
    first_true = site.now
    wait_for_query(held, 1).release()
    site.advance(1)

    assert run_next_query(20)[1] == set()  # It starts after 101 s, and is applied after 122 s.
    assert run_next_query(1)[1] == {"slow"}
    assert run_next_query(1, no_rows)[1] == {"slow"}
    assert run_next_query(20, no_rows)[1] == {"slow"}
    last_start, raised = run_next_query(5, no_rows)

    (alarm,) = site.select("edgewater_alarms")
    assert (raised, alarm["since"], alarm["until"]) == (set(), first_true, last_start)


@pytest.mark.parametrize("change", ["edit", "clock step", *as_extended("removal", "end of hours")])
def test_outdated_query_is_cancelled_and_raises_nothing(site, held, change):
    site.start(SLOW + 'hours = "21:00-22:00"\n')
    query = wait_for_query(held, 1)

    if change == "edit":
        site.write_rules(SLOW.replace("device", "device WHERE false"))
    elif change == "removal":
        site.write_rules(HIGH)
    elif change == "clock step":
        site.clock.jump(-600)
    else:
        site.clock.advance(180)
    until(lambda: site.advance() or query.cancel.is_set())

    query.release()
    assert query.cancel.is_set()
    assert site.advance() == set()


def test_result_omits_a_device_that_is_not_watched_any_more_and_is_refreshed_at_once(site, held):
    update_registry(site.lake, {"slow": {"site": "north"}}, site.now)
    site.start(SLOW + 'site = "north"\n')
    query = wait_for_query(held, 1)
    site.clock.advance(1)
    update_registry(site.lake, {"slow": {"site": "south"}}, site.now)
    site.advance(1)

    query.release()
    site.advance(1)
    assert site.select("edgewater_alarms") == []
    site.advance(1)
    wait_for_query(held, 2)


def test_query_outlasts_a_brief_failure_of_the_lake(site, held, monkeypatch):
    def fail(**_):
        raise RetryError("the lake is away")

    site.start(SLOW)
    query = wait_for_query(held, 1)
    with monkeypatch.context() as patch:
        patch.setattr(site.service, "_commit_changes", fail)
        with pytest.raises(RetryError):
            site.advance()
    site.advance()

    query.release()
    assert site.advance() == {"slow"}


def test_late_errors_reach_the_status_or_the_loop(site, held):
    site.start(SLOW)
    wait_for_query(held, 1).release(RejectError("the query took too long"))
    site.clock.advance(1)
    site.service.run_once()
    assert site.service.get_status_fields()["waiting_for"] == "alarm 0: the query took too long"

    site.clock.advance(60)
    site.service.run_once()
    wait_for_query(held, 2).release(RetryError("the store is away"))
    with pytest.raises(RetryError, match="the store is away"):
        site.advance()


def test_result_that_was_not_collected_for_minutes_is_dropped(site, held):
    site.start(SLOW)
    wait_for_query(held, 1).release()
    assert site.advance(300) == set()
    site.advance(1)
    wait_for_query(held, 2)


def test_rules_that_were_slow_run_one_at_a_time_in_turn(site, held):
    site.start(SLOW, SLOW.replace("AS device", "|| ' too' AS device"))
    site.advance(1)
    wait_for_query(held, 2)
    site.advance(1)
    for query in held:
        query.release()
    assert site.advance(1) == {"slow", "slow too"}

    site.advance(100)
    third = wait_for_query(held, 3)
    site.advance(100)
    assert [thread.name for thread in threading.enumerate()].count("alarm query") == 1

    third.release("SELECT 'x' AS device WHERE false")
    assert site.advance(1) == {"slow too"}
    wait_for_query(held, 4).release("SELECT 'x' AS device WHERE false")
    assert site.advance(1) == set()
