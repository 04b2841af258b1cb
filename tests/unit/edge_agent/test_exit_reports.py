"""When an agent that exits connects to report that, and what it sends."""

import argparse
import itertools
from dataclasses import replace

import pytest

from edge_agent import exit_reports
from edge_agent.cli.agent import add_commands
from edge_agent.exit_reports import report_exit, reporting_exit
from edge_agent.settings import AgentSettings
from edge_agent.spool_file import SpoolFile
from edgewater.errors import StopError
from edgewater.protocol.health_reports import decode_report
from edgewater.system.shared_files import last_good_files

DAY_S = 86_400
ERROR = StopError("the spool is newer")


class Brokers:
    """Takes the place of the probe. `attempts` has the host and the report of each connection."""

    def __init__(self):
        self.attempts = []
        self.down = set()

    def __call__(self, address, _settings, _device, report):
        self.attempts.append((address.host, decode_report(report)))
        if address.host in self.down:
            raise ConnectionRefusedError
        return True


@pytest.fixture
def brokers(monkeypatch):
    brokers = Brokers()
    monkeypatch.setattr(exit_reports, "is_accepted", brokers)
    return brokers


@pytest.fixture
def settings(tmp_path):
    return AgentSettings(
        device="well-1", dir=tmp_path / "spool", run_dir=str(tmp_path / "run"), mqtt="mqtt://127.0.0.1"
    )


@pytest.mark.parametrize("down", [set(), {"127.0.0.1"}])
def test_waits_double_up_to_a_day_whether_or_not_the_broker_answers(brokers, settings, down):
    brokers.down = down
    times_s = []
    for now_s in range(0, 4 * DAY_S, 60):
        report_exit(settings, ERROR, now_s - 1, now_s)
        if len(brokers.attempts) > len(times_s):
            times_s.append(now_s)

    waits_s = [after - before for before, after in itertools.pairwise(times_s)]
    assert waits_s == [60 * 2**number for number in range(11)] + [DAY_S] * 2


def test_wait_ends_with_a_good_run_a_long_run_a_reboot_or_a_damaged_record(brokers, settings, tmp_path):
    report_exit(settings, ERROR, 5000, 5001)
    report_exit(settings, ERROR, 5002, 5003)
    assert len(brokers.attempts) == 1

    with reporting_exit(settings):
        pass
    report_exit(settings, ERROR, 5004, 5005)
    report_exit(settings, ERROR, 0, 5006)
    report_exit(settings, ERROR, 0, 1)
    (tmp_path / "run" / "exit-report").write_bytes(bytes(20))
    report_exit(settings, ERROR, 2, 3)
    assert len(brokers.attempts) == 5


def test_nothing_is_sent_if_the_wait_cannot_be_stored(brokers, settings, tmp_path):
    (tmp_path / "run").write_text("not a folder")
    report_exit(settings, ERROR, 0, 1)
    assert brokers.attempts == []


@pytest.mark.parametrize(("send_interval_s", "expected_s"), [(0, 10), (600, 600)])
def test_report_has_the_usual_interval_and_is_no_clean_shutdown(brokers, settings, send_interval_s, expected_s):
    report_exit(replace(settings, send_interval_s=send_interval_s), ERROR, 0, 1)

    ((_, report),) = brokers.attempts
    assert (report.problem, report.interval_s, report.ended) == (f"the agent exits: {ERROR}", expected_s, False)


def test_report_goes_to_the_first_broker_that_takes_it(brokers, settings):
    brokers.down = {"127.0.0.1"}
    report_exit(replace(settings, mqtt="mqtt://127.0.0.1,mqtt://127.0.0.2,mqtt://127.0.0.3"), KeyError("x"), 0, 1)

    assert [host for host, _ in brokers.attempts] == ["127.0.0.1", "127.0.0.2"]
    assert brokers.attempts[1][1].problem == "the agent exits: internal error: KeyError: 'x'"


def test_agent_without_a_run_folder_or_under_up_sends_no_report(brokers, settings, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(StopError), reporting_exit(replace(settings, run_dir="")):
        raise ERROR

    monkeypatch.setenv(last_good_files.VARIABLE, str(tmp_path))
    with pytest.raises(StopError), reporting_exit(settings):
        raise ERROR
    assert brokers.attempts == []


def test_command_reports_the_spool_of_another_device_but_not_a_locked_one(brokers, settings):
    parser = argparse.ArgumentParser()
    add_commands(parser)
    words = ["run", "--device", "well-1", "--dir", str(settings.dir), "--run-dir", settings.run_dir]
    arguments = parser.parse_args([*words, "--mqtt", settings.mqtt])

    spool = SpoolFile(settings.dir, "well-2")
    with pytest.raises(StopError, match="in use"):
        arguments.run(arguments)
    assert brokers.attempts == []

    spool.close()
    with pytest.raises(StopError, match="well-2"):
        arguments.run(arguments)
    assert len(brokers.attempts) == 1
