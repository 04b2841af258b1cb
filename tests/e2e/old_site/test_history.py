"""After a year with retention, the tables still have what really happened, also in a restored backup."""

import shutil
from collections import Counter

import pytest

from tests.support.old_site.answers import CHECKS, find_billed_days
from tests.support.old_site.project import ALARM_FILE, INVOICE_FILE, SPIKE_FILE
from tests.support.old_site.truth import BOILER, DAY, GATEWAY, METERS, OUTAGE, TOO_HOT


@pytest.mark.parametrize("name", CHECKS)
def test_tables_agree_with_the_truth(site, name):
    CHECKS[name](site)


def test_rows_that_missed_their_invoice_are_listed_as_late(site):
    since = site.truth.end - 20 * DAY
    late = site.query("SELECT device, count(*) FROM invoices_late WHERE name = 'energy' GROUP BY ALL ORDER BY ALL")
    readings = site.truth.select(METERS[0], "energy", start=since)
    delayed = [row for row in readings if row.received_at - row.ts > OUTAGE / 2]

    assert [device for device, _ in late] == [*METERS]
    assert late[0][1] >= len(delayed) > 0


def test_each_exported_row_and_each_alarm_was_sent_once(site):
    invoices = Counter((sent["row"]["device"], sent["row"]["total"]) for sent in site.read_sent(INVOICE_FILE))
    spikes = [reading.value for reading in site.truth.select(name="temperature") if reading.value > TOO_HOT]
    alarms = Counter(sent["alarm"] for sent in site.read_sent(ALARM_FILE))

    assert invoices == Counter((device, total) for (device, _), (_, total) in find_billed_days(site).items())
    assert sorted(sent["row"]["value"] for sent in site.read_sent(SPIKE_FILE)) == sorted(spikes)
    assert alarms == {"too hot": len(site.truth.hot_periods()), "too cold": 1}


def test_one_rule_told_only_the_customer_who_owns_the_boiler(site):
    alarms = [(sent["alarm"], sent["device"]) for sent in site.read_sent("oak.jsonl")]
    assert alarms == [("too hot", BOILER)] * len(site.truth.hot_periods())
    assert not (site.folder / "elm.jsonl").exists()


def test_device_whose_readings_have_all_expired_can_be_named_and_erased(own_site):
    own_site.run("devices", "set", "cellar", "site=oak")
    sql = "SELECT sum(count) FROM readings_1h JOIN devices USING (device) WHERE site = 'oak' AND readings_1h.name = ?"
    assert own_site.query(sql, ["humidity"]) == [(len(own_site.truth.select("cellar")),)]

    own_site.run("devices", "erase", "cellar", "--yes")
    assert own_site.query("SELECT device FROM devices UNION SELECT device FROM readings_1h ORDER BY ALL") == [
        (device,) for device in own_site.truth.devices if device != "cellar"
    ]


@pytest.mark.extended
def test_restored_backup_gives_the_same_answers(own_site, tmp_path):
    commands = [("imports", "list"), ("console", "users"), ("devices", "show", f"{GATEWAY}~meter-1")]
    before = [own_site.run(*command).stdout for command in commands]

    own_site.run("backup", tmp_path / "backups")
    (backup,) = (tmp_path / "backups").glob("edgewater-*")
    own_site.run("backup", "--verify", backup)
    shutil.rmtree(own_site.data)
    own_site.run("restore", backup)

    for check in CHECKS.values():
        check(own_site)
    assert [own_site.run(*command).stdout for command in commands] == before
    assert "3 dashboards" in own_site.run("dashboards", "export", tmp_path / "dashboards").stdout
    assert own_site.query("SELECT reason FROM skipped") == [("restored",)]
