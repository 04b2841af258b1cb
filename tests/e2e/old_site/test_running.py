"""`edgewater up` continues the old site: it is healthy, takes new rows, and repeats nothing."""

from datetime import UTC, datetime

import pytest
from paho.mqtt import publish

from tests.support.old_site.answers import CHECKS
from tests.support.old_site.project import ALARM_FILE, INVOICE_FILE, JOB_FILES, SPIKE_FILE
from tests.support.old_site.senders import ROOM_TOPIC, format_room_payload
from tests.support.old_site.truth import ROOM, day_of
from tests.support.wait import until


@pytest.fixture(scope="module")
def running(site, tmp_path_factory):
    """A copy of the site under `up`."""
    copy = site.copy_to(tmp_path_factory.mktemp("running") / "project")
    with copy.up():
        yield copy


def test_status_has_every_job_and_no_problem(running):
    until(lambda: "warning: mapping rooms has 1 dead letter" in running.run("status").stdout, what="the dead letter")
    output = running.run("status").stdout
    assert all(f"worker-{file.removesuffix('.py')} " in output for file in JOB_FILES)
    assert "alarms: 3 rules, 1 open" in output
    assert output.count("warning: ") == 1


def test_logs_have_no_complaint_about_the_age_of_the_lake(running):
    until(lambda: "started the engine" in running.run("logs").stdout, what="the start of the engine")
    lines = running.run("logs").stdout.splitlines()
    assert [line for line in lines if "ALERT" in line or "ERROR" in line or "Traceback" in line] == []


def test_doctor_is_content_knows_the_retention_and_raises_no_alert(running):
    assert "are healthy" in running.run("doctor").stdout
    audit = running.run("doctor", "--security").stdout
    assert "the lake deletes old rows: readings=30d" in audit
    assert "TLS" not in running.run("logs").stdout


def test_shards_status_has_nothing_to_move(running):
    output = running.run("shards", "status", "--bootstrap-servers", f"127.0.0.1:{running.read_port('log')}").stdout
    assert "1 partition, 0 shards to be moved" in output


def test_cluster_status_has_the_workers_of_the_steps(running):
    output = running.run("cluster", "status", "--bootstrap-servers", f"127.0.0.1:{running.read_port('log')}").stdout
    assert "workers of watch: stable" in output


def test_live_row_reaches_jobs_alarms_and_exports_while_the_history_stays(running, site):
    now = datetime.now(UTC)
    payload = format_room_payload(now, 95.0)
    publish.single(ROOM_TOPIC, payload, qos=1, hostname="127.0.0.1", port=running.read_port("mqtt"))

    def read_news(file):
        return running.read_sent(file)[len(site.read_sent(file)) :]

    until(lambda: len(read_news(ALARM_FILE)) >= 2 and read_news(SPIKE_FILE), what="the alarms and the export")
    until(lambda: running.query("SELECT degrees FROM fahrenheit WHERE ts = ?", [now]) == [(203.0,)])
    until(lambda: running.query("SELECT device, times FROM overheated WHERE ts = ?", [now]) == [(ROOM, 1)])
    highest = "SELECT max FROM daily_temperatures WHERE device = ? AND day = ?"
    assert running.query(highest, [ROOM, day_of(now)]) == [(95.0,)]

    events = {(sent["alarm"], sent["event"]) for sent in read_news(ALARM_FILE)}
    assert events == {("too hot", "raised"), ("too cold", "ended")}
    assert [sent["row"]["value"] for sent in read_news(SPIKE_FILE)] == [95.0]
    invoices = [sent["id"] for sent in running.read_sent(INVOICE_FILE)]
    assert len(invoices) == len(set(invoices))

    for check in CHECKS.values():
        check(running)
    assert running.query("FROM skipped") == []
