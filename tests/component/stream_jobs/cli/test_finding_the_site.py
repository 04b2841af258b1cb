"""`jobs run` and `import` find a running site and its log as the other commands do."""

import json
import os
import subprocess
import sys
import time
from argparse import Namespace
from pathlib import Path

import pytest

from edge_agent.cli.import_target import find_import_target
from edgewater.cli.dispatch import command_parser
from edgewater.system.processes.process_state import read_process_start
from stream_jobs.cli.jobs import _build_worker_settings
from stream_jobs.kafka.log_address import resolve_bootstrap_servers

DEFAULT = "127.0.0.1:9092"
SITE_LOG = "127.0.0.1:4711"
SITE_BROKER = "mqtt://127.0.0.1:4712"


@pytest.fixture(autouse=True)
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("site/run").mkdir(parents=True)
    Path("site/lake").mkdir()
    Path("site/lake/lake.json").touch()


def write_status(name, **fields):
    Path(f"site/run/{name}.json").write_text(json.dumps(fields))


def write_up_status(**changes):
    process = {"pid": os.getpid(), "process_start": read_process_start(os.getpid()), "at": time.time()}
    write_status("up", state="running", bootstrap_servers=SITE_LOG, mqtt_url=SITE_BROKER, **process | changes)


def find_job_log(*options):
    arguments = command_parser("jobs").parse_args(["run", "a.py", "--dir", "site", *options])
    return _build_worker_settings(arguments).log_connection.bootstrap_servers


def test_job_without_any_address_uses_the_default():
    assert find_job_log() == DEFAULT


@pytest.mark.parametrize("earlier_log", ["", "log", "kafka"])
def test_job_and_other_commands_use_the_log_of_a_running_up(earlier_log):
    write_up_status()
    if earlier_log:
        write_status(earlier_log, host="127.0.0.1", port=4000, bootstrap_servers="127.0.0.1:4000")

    assert find_job_log() == resolve_bootstrap_servers("", Path("site")) == SITE_LOG


@pytest.mark.parametrize("section", ["worker", "kafka_client"])
def test_given_address_is_not_replaced_even_if_it_is_the_default(section, monkeypatch):
    write_status("log", host="127.0.0.1", port=4711)
    Path("job.toml").write_text(f'[{section}]\nbootstrap_servers = "{DEFAULT}"\n')

    assert find_job_log() == SITE_LOG
    assert find_job_log("--bootstrap-servers", DEFAULT) == DEFAULT
    assert find_job_log("--config", "job.toml") == DEFAULT
    monkeypatch.setenv(f"EDGEWATER_{section.upper()}__BOOTSTRAP_SERVERS", DEFAULT)
    assert find_job_log() == DEFAULT


def test_import_finds_a_running_up_whose_status_is_old():
    write_up_status(at=time.time() - 600)

    assert find_import_target(Namespace(dir=Path("site"), mqtt="", config=None)).mqtt == SITE_BROKER


def test_import_does_not_send_to_the_port_of_an_up_that_has_just_died():
    with subprocess.Popen([sys.executable, "-c", ""]) as ended:
        pass
    write_up_status(pid=ended.pid, process_start="ended")

    target = find_import_target(Namespace(dir=Path("site"), mqtt="", config=None))

    assert target.mqtt == ""
    assert "does not run" in target.problem
