"""Two hosts with one node of Kafka go through the life of a cluster. The devices' own records are the oracle."""

import json
from pathlib import Path

import pytest

from tests.support.services.host_checks import check_each_row_once, check_resumption, count_events, wait_for_new_rows
from tests.support.services.host_cluster import JOB_FILE, host_cluster
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.timeout(900)

CALL = "import urllib.request as r; print(r.urlopen('http://127.0.0.1:8090/d/valve/f/count').read().decode())"
COOLING = """
[controls.cooling]
device = "valve"
call = "relay"
on = { state = "open" }
off = { state = "closed" }
default = "off"

[[alarms]]
name = "needs cooling"
device = "pump-1"
reading = "temperature"
above = 80
ends_below = 70
set = { cooling = "on" }
"""


def test_second_host_joins_does_no_harm_while_stale_and_carries_on_without_the_first(tmp_path: Path) -> None:
    with host_cluster(tmp_path) as cluster:
        first, second = cluster.first, cluster.hosts["b"]
        cluster.commit_often()
        cluster.add_settings(COOLING)
        cluster.use_kafka_and_bucket()
        cluster.clone("b")
        cluster.add_column("highest")
        cluster.start("first")
        meter, door = cluster.add_sensor("meter"), cluster.add_sensor("door")

        # The second host joins with a job that lacks the column. A sensor moves there with its password.
        cluster.join("b")
        door.address = second.machine.address
        pump = cluster.add_agent("pump-1")
        valve = cluster.add_fixed_agent("valve", "b", has_relay=True)
        wait_for_new_rows(cluster)
        pump.set_hot(True)
        assert "temperature" in json.dumps(json.loads(first.run(f'python -c "{CALL}"')))
        cluster.wait_for_problems("first", f"^host b differs .* in {JOB_FILE}")
        assert "highest" in cluster.query("totals", "FROM totals")[0]

        cluster.push()
        second.run("git pull -q")
        cluster.wait_for_problems("b")
        assert {"controller", "ca", "bridge", "bridge.b"} <= {p["name"] for p in cluster.read_status("b")["processes"]}

        # The first host dies with messages of a sensor in its journal, and with the valve open for an alarm.
        until(lambda: valve.read_relay() == "open", what="the valve to open")
        until(lambda: count_events(cluster, "too hot", "pump-1", "raised"), what="the pump's alarm")
        cluster.cut_from_kafka("first")
        accepted_count = len(meter.list_accepted())
        until(lambda: len(meter.list_accepted()) > accepted_count + 1, what="messages that only the journal has")
        silence_count = count_events(cluster, "silent", "door", "raised")
        cluster.kill("first")
        door.set_paused(True)
        check_resumption(cluster, pump, "valve")
        cluster.wait_for_problems("b", "^host first is lost")
        until(lambda: count_events(cluster, "silent", "door", "raised") > silence_count, DEADLINE_S, "door's silence")
        until(lambda: valve.read_relay() == "closed", what="the valve to close, since the pump has cooled down")

        cluster.recover("first")
        check_each_row_once(cluster)
        assert "highest" in cluster.query("totals", "FROM totals")[0]
        assert cluster.query("readings", "SELECT DISTINCT device FROM readings WHERE name = 'heartbeat'") == [
            {"device": "first"}
        ]
        cluster.wait_for_problems("first")
