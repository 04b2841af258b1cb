"""Warnings about alarm rules and results."""

from pathlib import Path

import pytest

from edgewater import Job
from edgewater.cli.main import main
from edgewater_server.alarms.rule_checks.rule_watch import RuleWatch
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.alarms.test_service import HOT, ME, AlarmSetup
from tests.support.cases import as_extended
from tests.support.data.named_rows import readings_named, stream_rows

RULE = '[[alarms]]\nname = "rule"\nto = "me"\n'
RESULT = '[[results]]\nto = "me"\n'


def unmatched(stack: AlarmSetup, watch: RuleWatch) -> list[tuple[str, str]]:
    stack.process.run_once()
    watch.check()
    return [(warning["name"], warning["nearest"]) for warning in watch.fields()["warnings"]]


@pytest.mark.parametrize(
    ("text", "name"),
    [
        (RULE + 'reading = "power"\nabove = 80', "power"),
        (RULE + 'sql = "SELECT device FROM wide WHERE power > 80"', "power"),
        (RULE + 'sql = "SELECT device FROM door"', "door"),
        (RESULT + 'table = "readings"\nwhere = "name = \'power\'"', "power"),
        *as_extended(
            (RULE + 'reading = "power"\nrises = 5\nwithin = "10m"', "power"),
            (RULE + "sql = \"FROM mean_of('power', '1h')\"", "power"),
            (RULE + 'table = "door"\nends_after = "1d"', "door"),
            (RESULT + 'table = "door"', "door"),
        ),
    ],
)
def test_unknown_name_is_a_warning_and_no_problem_until_it_appears(tmp_path: Path, text: str, name: str) -> None:
    stack = AlarmSetup(tmp_path, text + "\n")
    watch = RuleWatch(stack.lake, lambda: stack.process.rules, stack.folder)
    stack.lake.write({"readings": readings_named("powers"), "doors": stream_rows()})
    assert unmatched(stack, watch) == [(name, f"{name}s")]
    assert stack.process.get_status_fields()["waiting_for"] == ""
    stack.lake.write({"readings": readings_named("power"), "door": stream_rows()})
    assert unmatched(stack, watch) == []


def test_warning_clears_when_the_rule_is_edited(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    stack = AlarmSetup(tmp_path, HOT.replace("temperature", "temprature"))
    watch = RuleWatch(stack.lake, lambda: stack.process.rules, stack.folder)
    stack.lake.write({"readings": readings_named("temperature")})
    assert unmatched(stack, watch) == [("temprature", "temperature")]
    assert main(["alarms", "test", "--config", str(stack.file), "--dir", stack.lake.location]) == 0
    assert "warning: alarm 'too hot' names the reading 'temprature'" in capsys.readouterr().err
    stack.file.write_text(HOT + ME.format(stack.told))
    assert unmatched(stack, watch) == []


@pytest.mark.parametrize("condition", ['sql = "SELECT devic FROM readings"', 'table = ""\nends_after = "1d"'])
def test_other_query_errors_stay_problems_and_hide_no_warning(tmp_path: Path, condition: str) -> None:
    stack = AlarmSetup(tmp_path, f"{RULE}{condition}\n{HOT}")
    stack.lake.write({"readings": readings_named("power")})
    assert unmatched(stack, RuleWatch(stack.lake, lambda: stack.process.rules, stack.folder)) == [("temperature", "")]
    assert stack.process.get_status_fields()["waiting_for"].startswith("alarm rule: ")


def test_rule_over_a_view_whose_stream_has_no_rows_yet_is_no_problem(tmp_path: Path) -> None:
    stack, job = AlarmSetup(tmp_path, RULE + 'sql = "SELECT device FROM opened"\n'), Job("house")
    job.sql("opened", "FROM doors")
    register_job(stack.lake, job)
    stack.process.run_once()
    assert stack.process.get_status_fields()["waiting_for"] == ""
