"""How the warnings of services appear in `status`, `doctor` and `up`."""

import json
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import pytest

from edgewater.cli.main import main
from edgewater.settings.unmatched_names import DOES_NOT_EXIST, UnmatchedName
from edgewater.status.jobs import WorkerStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.operations.doctor.evidence import SecurityEvidence
from edgewater_server.operations.doctor.owasp_grades import WEAK, grade_deployment
from edgewater_server.stack.live_alerts import GRACE_PERIODS_S, ConditionWatch
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_text import StatusRenderer
from tests.support.data.statuses import parse_statuses

DELAY_S = GRACE_PERIODS_S["warning"]
NOW_S = 1_700_000_000.0
RETENTION = UnmatchedName("[worker] retention", "table", "reading", DOES_NOT_EXIST, "readings")
LINE = "warning: [worker] retention names the table 'reading', which does not exist; did you mean 'readings'?"


def warns(*warnings: UnmatchedName, **fields: Any) -> dict[str, Any]:
    return {"warnings": [*map(asdict, warnings)], **fields}


def observed(dead: str = "", **services: dict[str, Any]) -> StackObservation:
    files = {"up": {"services": [{"name": name, "pid": 0, "restarts": 0} for name in services]}, **services}
    files = {name: {"pid": 1, "at": NOW_S, **fields} for name, fields in files.items()}
    return StackObservation("data", NOW_S, parse_statuses(files), {name: name != dead for name in files}, {}, {})


def warnings_in(now: StackObservation) -> list[tuple[str, str]]:
    return [(warning["name"], warning["nearest"]) for warning in build_status_report(now, None)["warnings"]]


def lines_for(watch: ConditionWatch, now: StackObservation, now_s: float = 0.0) -> list[str]:
    return watch.update(now, build_status_report(now, None), now_s)


def test_warning_of_two_workers_is_shown_once_and_is_no_problem() -> None:
    document = build_status_report(observed(worker=warns(RETENTION), other=warns(RETENTION)), None)
    assert (document["ok"], document["problems"]) == (True, [])
    assert StatusRenderer(document).render().splitlines()[:3] == ["data   running   1 warning", LINE, ""]


def test_accepted_unreported_topic_settings_are_one_warning_and_no_problem() -> None:
    services = {
        name: {"kind": "bridge", "unreported_topic_settings": [key]}
        for name, key in {"a": "retention.ms", "b": "x.y"}.items()
    }
    document = build_status_report(observed(**services), None)
    assert document["ok"]
    (warning,) = document["warnings"]
    assert warning["text"].startswith("the log does not report the topic settings retention.ms, x.y;")


def test_doctor_without_up_prints_the_warning_and_exits_0(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    StatusFile(tmp_path / "run", "worker").write(WorkerStatus(**warns(RETENTION)))
    assert main(["doctor", "--dir", str(tmp_path)]) == 0
    assert LINE in capsys.readouterr().out
    assert main(["doctor", "--dir", str(tmp_path), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["warnings"][0]["nearest"] == "readings"


def test_security_grade_gives_no_credit_for_retention_without_effect() -> None:
    findings = grade_deployment(SecurityEvidence(retention="reading=30d", retention_unmatched=("reading",)))
    assert [finding.status for finding in findings if "reading" in finding.evidence] == [WEAK]


def test_warnings_of_a_dead_service_or_a_removed_job_are_dropped() -> None:
    of_job = warns(replace(RETENTION, job="house"))
    assert warnings_in(observed(dead="worker", worker=warns(RETENTION))) == []
    assert warnings_in(observed(worker=of_job)) == []
    assert warnings_in(observed(worker=of_job, house={"kind": "worker", "job": "house"})) == [("reading", "readings")]


def test_table_that_a_job_declares_counts_as_existing_and_is_suggested() -> None:
    hours, hour = (replace(RETENTION, name=name, nearest="") for name in ("hours", "hour"))
    job = {"declared_tables": ["hours"]}
    assert warnings_in(observed(worker=warns(hours, hour), job=job)) == [("hour", "hours")]
    assert warnings_in(observed(worker=warns(replace(hours, reason="has no time column")), job=job)) == [("hours", "")]


def test_malformed_warnings_are_shown_without_control_characters() -> None:
    document = build_status_report(observed(worker={"warnings": [3, {"setting": "\x1b[2J", "name": 7}]}), None)
    assert "\x1b" not in StatusRenderer(document).render()


def test_up_prints_a_warning_once_across_a_restart_and_once_when_it_clears() -> None:
    watch, warning = ConditionWatch(), observed(worker=warns(RETENTION))
    assert [line for second in range(4000) for line in lines_for(watch, warning, second)] == [LINE]
    for restarting in (observed(dead="worker", worker=warns(RETENTION)), observed(worker={"warnings": None}), warning):
        assert lines_for(watch, restarting) == []
    assert lines_for(watch, observed(worker=warns())) == ["warning cleared: [worker] retention, table 'reading'"]
    assert lines_for(watch, observed(worker=warns())) == []


def test_up_gives_a_name_time_to_appear() -> None:
    watch, warning = ConditionWatch(), observed(worker=warns(RETENTION))
    assert lines_for(watch, warning, 0) == lines_for(watch, observed(worker=warns()), 1) == []
    assert lines_for(watch, warning, DELAY_S) == []
    assert len(lines_for(watch, warning, 2 * DELAY_S)) == 1
