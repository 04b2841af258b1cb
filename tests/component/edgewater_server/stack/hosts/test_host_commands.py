"""Test what `edgewater enroll` and `edgewater ca` say about the hosts of a cluster."""

import argparse
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from edgewater.errors import EdgewaterError, StopError
from edgewater.status.ingest import MappingStatus
from edgewater.status.services import SupervisedService, UpStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.cli import ca, ca_hosts
from edgewater_server.fleet.ca.sensor_passwords import add_sensor
from edgewater_server.stack.hosts.host_files import fetch_host_files
from edgewater_server.stack.hosts.joining import join_cluster
from stream_jobs.cluster.hosts import read_cluster
from tests.support.fakes.first_host import FirstHost, serve_first_host
from tests.support.ports import free_port

Run = Callable[[str], str]


@pytest.fixture
def first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FirstHost]:
    # `up` reports a bucket in these tests. If anything opens it, the request must stay on this machine.
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"http://127.0.0.1:{free_port()}")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "dummy")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "dummy")
    with serve_first_host(tmp_path) as first:
        (tmp_path / "edgewater-data").symlink_to(first.directory)
        monkeypatch.chdir(tmp_path)
        yield first


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str]) -> Run:
    def run(command: str) -> str:
        name, *words = shlex.split(command)
        parser = argparse.ArgumentParser()
        (ca.add_ca_commands if name == "ca" else ca.add_enroll_command)(parser)
        arguments = parser.parse_args(words)
        assert arguments.run(arguments) == 0
        return capsys.readouterr().out

    return run


def report_up(first: FirstHost, **changes: object) -> None:
    fields = {
        "state": "running",
        "lake": "s3://plant/lake",
        "bootstrap_servers": "kafka.example:9092",
        "stack_id": "1234",
        "services": [SupervisedService(name="ca", pid=1, restarts=0, failure="")],
    }
    StatusFile(first.directory / "run", "up").write(UpStatus(**fields | changes))


def test_enroll_prints_a_line_with_which_the_host_joins(first: FirstHost, run: Run, tmp_path: Path) -> None:
    report_up(first)

    *command, line = run("enroll host:b --host b.example --host 10.0.0.2").split()
    report_up(first, lake=first.lake[1])  # The CA reads the lake that `up` reports, and there is no bucket.
    join_cluster(tmp_path / "b", line, broker_port=8883, lake=first.lake)

    assert command == ["edgewater", "up", "--join"]
    rows = [row.split() for row in run("ca list").splitlines()]
    assert ["b", "b.example:8883", "up", "to", "date"] in rows
    assert ["service:mqtt", "on", "b"] in [row[:3] for row in rows]
    report_up(first)
    with pytest.raises(EdgewaterError, match="has joined already"):
        run("enroll host:b --host b.example")


def test_enroll_names_the_cause_of_a_refusal(first: FirstHost, run: Run) -> None:
    for changes, arguments, cause in [
        ({"state": "stopped"}, "host:b --host b", "is not running"),
        ({"stack_id": None}, "host:b --host b", "it has no Kafka"),
        ({"lake": "/data/lake"}, "host:b --host b", "not in a bucket"),
        ({"services": []}, "host:b --host b", "does not listen for other machines"),
        ({}, "host:first --host b", "reserved"),
        ({}, "host:b.example --host b", "names no host"),
        ({}, f"host:{'b' * 25} --host b", "names no host"),
        ({}, "host:b", "the first --host must be"),
        ({}, "host:b --host *.example", "the first --host must be"),
        ({}, "host:b --host b --life 2h", "at most an hour"),
        ({}, "host:b --host b --password", "do not apply"),
    ]:
        report_up(first, **changes)
        with pytest.raises(EdgewaterError, match=cause):
            run(f"enroll {arguments}")

    assert first.authority.store.execute("SELECT * FROM tokens") == []


def test_enroll_refuses_a_host_while_a_running_mapping_cannot_run_in_a_cluster(first: FirstHost, run: Run) -> None:
    report_up(first)
    status = MappingStatus(state="running", cluster_refusal="mapping both reads both")
    StatusFile(first.directory / "run", "mapping").write(status)
    with pytest.raises(StopError, match="yet: mapping both reads both"):
        run("enroll host:b --host b")


def test_revoke_names_the_hosts_that_have_not_fetched_the_change(
    first: FirstHost, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    first.join("b")
    c = first.join("c")
    add_sensor(first.directory / "ca/passwords", "shelly-7")
    fetch_host_files(first.root / "b", 8883)
    fetch_host_files(c, 8883)
    monkeypatch.setattr(ca_hosts, "_FETCH_TIMEOUT_S", 0)

    assert "not fetched yet by host:b, host:c;" in run("ca revoke shelly-7")
    output = run("ca revoke host:b")

    assert "revoked 4 certificates of host:b" in output
    assert "does not end its logins to Kafka and the bucket" in output
    assert "not fetched yet by host:c;" in output
    assert [(host.name, host.is_up_to_date) for host in read_cluster(first.directory).others] == [("c", False)]
    with pytest.raises(StopError, match="cannot be retired"):
        run("ca revoke host:first")


def test_commands_on_a_further_host_name_the_first(
    first: FirstHost, run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "project").mkdir()
    first.join("b").rename(tmp_path / "project/edgewater-data")
    monkeypatch.chdir(tmp_path / "project")

    for command in (
        "enroll",
        "enroll host:c --host c.example",
        "enroll shelly-7 --password",
        "ca init",
        "ca serve",
        "ca list --dir edgewater-data/ca",
        "ca revoke pump-7",
        "ca rotate",
        "ca issue service:bridge --out bridge",
    ):
        with pytest.raises(StopError, match=r"this is host:b .* on the first host, first\.example"):
            run(command)
