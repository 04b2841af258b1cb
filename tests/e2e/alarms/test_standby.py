"""Of several alarm services, one sends and the others stand by."""

import json
import os
import random
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from edgewater.system.shared_files import last_good_files
from edgewater_server.alarms.receivers.destinations import DESTINATIONS_FILE
from edgewater_server.alarms.standby.group_ownership import JOIN_TIMEOUT_S, GroupOwnership
from edgewater_server.alarms.standby.ownership import Role
from lake.commits import open_commits
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOST_NAME_FILE
from stream_jobs.group_lake import GroupLake, OtherLakeError
from stream_jobs.kafka.client import ensure_topics
from stream_jobs.kafka.connection import KafkaConnection
from stream_jobs.shared_status.stack_id import STACK_ID_VARIABLE
from tests.support.faults.link_proxy import LinkProxy
from tests.support.forked import run
from tests.support.ports import free_port
from tests.support.processes import edgewater
from tests.support.services.alarm_services import AlarmServices, alarm_services
from tests.support.services.log_server import LogServer
from tests.support.wait import until


@pytest.fixture(params=["file lock", "embedded log", pytest.param("Kafka", marks=pytest.mark.extended)])
def alarms(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[AlarmServices]:
    if request.param == "file lock":
        address = ""
    elif request.param == "Kafka":
        address = request.getfixturevalue("kafka").bootstrap_servers
        ensure_topics(address, 1)
    else:
        address = request.getfixturevalue("log").bootstrap
    with alarm_services(tmp_path, address) as services:
        yield services


@pytest.fixture
def log(tmp_path: Path) -> Iterator[LogServer]:
    with LogServer(tmp_path / "log") as server:
        ensure_topics(server.bootstrap, 1)
        yield server


def read_report(alarms: AlarmServices, directory: Path) -> dict[str, Any]:
    output = run(edgewater("status", "--json", "--dir", directory), env=os.environ | alarms.environment).stdout
    return dict(json.loads(output))


def test_standby_takes_over_after_a_kill_and_each_message_comes_once(alarms: AlarmServices, tmp_path: Path) -> None:
    first = alarms.start("alarms-b", "running")
    second = alarms.start("alarms-a", "standby")
    alarms.raise_alarm("pump-1")
    alarms.wait_until_stored()

    def summarize_status() -> object:
        report = read_report(alarms, tmp_path)
        services = [process for process in report["processes"] if process["name"] != "kafka"]
        return report["alarms_open"], {service["name"]: service["state"] for service in services}

    until(lambda: summarize_status() == (1, {"alarms-a": "standby", "alarms-b": "running"}), what="both in the status")
    first.kill()
    alarms.raise_alarm("pump-2")
    until(lambda: read_report(alarms, tmp_path)["alarms_open"] == 2, what="the new owner's alarms in the status")
    assert second.terminate() == 0
    assert alarms.list_notified() == ["pump-1", "pump-2"]


@pytest.mark.extended
def test_standby_keeps_its_last_valid_rules_for_the_takeover(tmp_path: Path) -> None:
    with alarm_services(tmp_path) as alarms:
        first = alarms.start("alarms-1", "running")
        second = alarms.start("alarms-2", "standby")
        alarms.rules_file.write_text("[[alarms")
        until(lambda: "the alarms file is invalid" in second.ready()["waiting_for"])
        assert first.terminate() == 0
        alarms.raise_alarm("pump-1")


@pytest.mark.extended
def test_owner_that_was_paused_stands_by_when_it_returns(log: LogServer, tmp_path: Path) -> None:
    with alarm_services(tmp_path, log.bootstrap) as alarms:
        first = alarms.start("alarms-1", "running")
        second = alarms.start("alarms-2", "standby")
        first.signal(signal.SIGSTOP)
        alarms.raise_alarm("pump-1")
        alarms.wait_until_stored()
        first.signal(signal.SIGCONT)
        until(lambda: "this one stands by" in first.tail(), what="the former owner to join again")
        alarms.raise_alarm("pump-2")
        alarms.wait_for_state(second, "running")
        assert alarms.list_notified() == ["pump-1", "pump-2"]


@pytest.mark.extended
def test_owner_that_is_cut_from_the_log_is_fenced_once_and_stands_by(log: LogServer, tmp_path: Path) -> None:
    with (
        LinkProxy("127.0.0.2", log.port, "127.0.0.1", log.port, replaced=(b"127.0.0.1", b"127.0.0.2")) as link,
        alarm_services(tmp_path, log.bootstrap) as alarms,
    ):
        first = alarms.start("alarms-1", "running", EDGEWATER_KAFKA_CLIENT__BOOTSTRAP_SERVERS=f"127.0.0.2:{log.port}")
        second = alarms.start("alarms-2", "standby")
        link.half_open(600, 1.0, random.Random(0))
        alarms.wait_for_state(second, "running")
        alarms.wait_for_state(first, "standby")

        # A service that had never been fenced would have made itself the owner by then.
        overdue_at = first.ready()["at"] + JOIN_TIMEOUT_S + 10
        until(lambda: first.ready()["at"] > overdue_at, what="the time for joining to pass")
        alarms.raise_alarm("pump-1")
        alarms.wait_until_stored()
        assert (first.ready()["state"], "stands back" in second.tail()) == ("standby", False)

        link.end_half_open()
        second.kill()
        alarms.raise_alarm("pump-2")
        assert alarms.list_notified() == ["pump-1", "pump-2"]


@pytest.mark.extended
def test_host_that_takes_over_forgets_the_addresses_of_its_earlier_term(log: LogServer, tmp_path: Path) -> None:
    home = tmp_path / "alarms-2"
    (home / HOST_NAME_FILE).parent.mkdir(parents=True)
    (home / HOST_NAME_FILE).write_text("b")
    with alarm_services(tmp_path, log.bootstrap) as alarms:
        first = alarms.start("alarms-1", "running")
        alarms.raise_alarm("pump-1")
        alarms.wait_until_stored()
        current = (tmp_path / "alarms-1" / DESTINATIONS_FILE).read_text()
        (home / DESTINATIONS_FILE).write_text(current.replace('/"]', '/removed"]'))
        variables_of_up = {DIRECTORY_VARIABLE: str(home), last_good_files.VARIABLE: str(home / "run" / "copies")}
        alarms.start("alarms-2", "standby", **variables_of_up, **{STACK_ID_VARIABLE: "b"})

        assert first.terminate() == 0
        alarms.raise_alarm("pump-2")
        assert "/removed" not in (home / DESTINATIONS_FILE).read_text()


@pytest.mark.extended
def test_owner_goes_on_without_the_log(log: LogServer, tmp_path: Path) -> None:
    with alarm_services(tmp_path, log.bootstrap) as alarms:
        alarms.start("alarms-1", "running")
        second = alarms.start("alarms-2", "standby")
        log.kill()
        alarms.raise_alarm("pump-1")
        assert second.ready()["state"] == "standby"


@pytest.mark.extended
def test_service_that_cannot_join_runs_anyway_and_warns(tmp_path: Path) -> None:
    with alarm_services(tmp_path, f"127.0.0.1:{free_port()}") as alarms:
        service = alarms.start("alarms", "running")
        alarms.raise_alarm("pump-1")
        assert "has not let it join group edgewater.alarms" in service.ready()["notices"][0]["text"]


def test_service_creates_no_lake_and_is_refused_beside_a_partner_with_another(log: LogServer, tmp_path: Path) -> None:
    with alarm_services(tmp_path, log.bootstrap) as alarms:
        alarms.environment["EDGEWATER_WORKER__LAKE"] = str(tmp_path / "late")
        first = alarms.start("alarms-a", "waiting")
        assert str(tmp_path / "late") in first.ready()["waiting_for"]
        assert not (tmp_path / "late").exists()
        open_commits(tmp_path / "late", create=True).close()
        alarms.wait_for_state(first, "running")

        alarms.environment["EDGEWATER_WORKER__LAKE"] = str(tmp_path / "lake")
        second = alarms.start("alarms-b", "starting")
        # A service that has started at the same moment passes that check, and is refused by the group's leader.
        with open_commits(tmp_path / "lake") as lake:
            third = GroupOwnership(KafkaConnection(bootstrap_servers=log.bootstrap), lake=GroupLake(lake))
        with pytest.raises(OtherLakeError, match=f"another lake, {tmp_path / 'late'}"):
            until(lambda: third.claim() is not Role.UNDECIDED, what="an assignment")
        third.release()

        assert second.wait() == 1
        assert f"another lake, {tmp_path / 'late'}" in second.ready()["refusal"]
        assert first.ready()["state"] == "running"
