"""Test `edgewater kafka up` and `down`, with a fake Kafka process."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from edgewater.errors import SettingsError, StopError
from edgewater.status.brokers import KafkaStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.brokers.kafka.nodes import KafkaSettings
from edgewater_server.cli.brokers import add_kafka_commands
from edgewater_server.cli.kafka_daemon import read_cluster_status, start_cluster, stop_cluster
from edgewater_server.stack_files.data_directory import find_lock_holder
from tests.support.wait import DEADLINE_S, until

FAKE_DAEMON = """
import signal, sys, time
from edgewater_server.stack_files.data_directory import DirectoryLock
from edgewater.status.status_file import StatusFile
from edgewater.status.brokers import KafkaStatus
from pathlib import Path
lock = DirectoryLock(Path(sys.argv[1]).parent)
time.sleep(float(sys.argv[2]))
ending = []
signal.signal(signal.SIGTERM, lambda *_: ending.append(1))
status = StatusFile(sys.argv[1], "kafka")
while not ending:
    settings = {"nodes": 1, "heap_mib": 384}
    status.write(KafkaStatus(
        host="h", port=9, bootstrap_servers="h:9", settings=settings, ports={"1": 9}, pids={"1": 1}, ends={}
    ))
    time.sleep(0.02)
"""


def test_status_file_with_missing_and_unknown_keys_is_read(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    document = {"pid": os.getpid(), "at": time.time(), "bootstrap_servers": "h:9", "ports": {"1": 9}, "later": [1]}
    (tmp_path / "run" / "kafka.json").write_text(json.dumps(document))
    status = read_cluster_status(tmp_path)
    assert status is not None
    assert (status.pid, status.bootstrap_servers, status.ports) == (os.getpid(), "h:9", {"1": 9})
    assert status.settings == status.pids == status.ends == {}


def test_up_reuses_a_running_cluster_rejects_other_settings_and_down_stops_it(tmp_path: Path) -> None:
    command = [sys.executable, "-c", FAKE_DAEMON, str(tmp_path / "run"), "0.3"]
    assert read_cluster_status(tmp_path) is None
    assert stop_cluster(tmp_path) is False
    found, started = start_cluster(tmp_path, KafkaSettings(), command, {})
    try:
        assert started
        assert found.bootstrap_servers == "h:9"
        again, started = start_cluster(tmp_path, KafkaSettings(), ["false"], {"nodes": "1", "port": "0"})
        assert (again.pid, started) == (found.pid, False)
        with pytest.raises(
            SettingsError, match=r"nodes 1 \(requested: 3\), heap_mib 384 \(requested: 512\).* edgewater kafka down"
        ):
            start_cluster(tmp_path, KafkaSettings(nodes=3), command, {"nodes": 3, "heap_mib": "512"})
    finally:
        assert stop_cluster(tmp_path) is True
        os.waitpid(found.pid, 0)
    assert read_cluster_status(tmp_path) is None


def test_starting_cluster_is_awaited_by_up_and_stopped_by_down(tmp_path: Path) -> None:
    command = [sys.executable, "-c", FAKE_DAEMON, str(tmp_path / "run"), "2"]
    with subprocess.Popen(command) as process:
        until(lambda: find_lock_holder(tmp_path) == process.pid, what="the lock")
        assert read_cluster_status(tmp_path) is None
        found, started = start_cluster(tmp_path, KafkaSettings(), ["false"], {})
        assert (found.pid, started) == (process.pid, False)
        assert stop_cluster(tmp_path) is True
        assert process.wait(DEADLINE_S) == 0
    command[-1] = "3600"
    with subprocess.Popen(command) as process:
        until(lambda: find_lock_holder(tmp_path) == process.pid, what="the lock")
        assert stop_cluster(tmp_path) is True
        assert process.wait(DEADLINE_S) == -15


def test_failed_start_reports_the_end_of_the_log(tmp_path: Path) -> None:
    command = [sys.executable, "-c", "print('the disk is full'); raise SystemExit(3)"]
    with pytest.raises(StopError, match=r"did not start.*kafka\.log:\nthe disk is full"):
        start_cluster(tmp_path, KafkaSettings(), command, {})


def test_stale_status_file_does_not_count_as_a_running_cluster(tmp_path: Path) -> None:
    """A power cut leaves the status file behind."""
    StatusFile(tmp_path / "run", "kafka").write(KafkaStatus(ports={}, port=9))
    path = tmp_path / "run" / "kafka.json"
    process = subprocess.Popen([sys.executable, "-c", ""])
    process.wait()
    path.write_text(path.read_text().replace(f'"pid":{os.getpid()}', f'"pid":{process.pid}'))
    assert read_cluster_status(tmp_path) is None
    path.write_text("nonsense")
    assert read_cluster_status(tmp_path) is None


def test_kafka_up_accepts_the_options_of_kafka_run() -> None:
    import argparse

    parser = argparse.ArgumentParser()
    add_kafka_commands(parser)
    arguments = parser.parse_args(["up", "--dir", "d", "--nodes", "3"])
    assert (arguments.nodes, arguments.dir) == ("3", Path("d"))
