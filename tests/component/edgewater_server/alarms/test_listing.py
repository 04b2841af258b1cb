"""The words and times of `edgewater alarms list`."""

from datetime import UTC, datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater_server.alarms.definition.config_types import AlarmRule, RuleKind
from edgewater_server.alarms.evaluation.occurrence import Occurrence
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from lake.commits import open_commits


def test_list_has_the_consoles_states_and_one_time_zone(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    since = datetime(2026, 1, 1, 12, tzinfo=UTC)
    rule = AlarmRule(name="offline", kind=RuleKind.NO_DATA, to=())
    text, _ = Occurrence(rule, "pump-7", "", since).format_texts({}, ZoneInfo("Asia/Kolkata"))
    assert "17:30" in text

    common = {"changed_at": datetime.now(UTC), "since": since, "text": text}
    states = [("taken back", None), ("ended", "kim"), ("raised", "kim"), ("raised", None)]
    rows = [common | {"alarm": n, "state": state, "confirmed_by": user} for n, (state, user) in enumerate(states)]
    with open_commits(tmp_path / "lake", create=True) as lake:
        lake.write({ALARMS: pa.Table.from_pylist(rows, SCHEMA)})

    assert main(["alarms", "list", "--dir", str(tmp_path)]) == 0
    header, _, *lines = capsys.readouterr().out.splitlines()
    assert header.split() == ["alarm", "state", "since", "text", "notified", "acknowledged_by", "muted_until"]
    assert [line.split()[1] for line in lines] == ["open", "acknowledged", "ended", "retracted"]
    assert lines[0].split()[2:6] == ["2026-01-01", "12:00:00.000000Z", "pump-7:", "silent"]
    assert "17:30" not in lines[0]
