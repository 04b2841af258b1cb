"""The subcommands of `edgewater alarms`."""

from datetime import UTC, datetime

import pyarrow as pa

from edgewater.cli.main import main
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from lake.commits import open_commits


def test_close_records_the_note_and_refuses_an_alarm_that_is_not_open(tmp_path, capsys) -> None:
    with open_commits(tmp_path / "lake", create=True) as lake:
        row = {"alarm": 1, "changed_at": datetime.now(UTC), "state": "raised"}
        lake.write({ALARMS: pa.Table.from_pylist([row], SCHEMA)})
    command = ["alarms", "close", "1", "--note", "scrapped", "--dir", str(tmp_path)]
    assert [main(command), main(command)] == [0, 1]
    printed = capsys.readouterr()
    assert (printed.out, "alarm 1 is not open any more" in printed.err) == ("alarm 1 is closed\n", True)
    with open_commits(tmp_path / "lake") as lake:
        assert lake.snapshot().query(f"SELECT note FROM {ALARMS}").dicts() == [{"note": "scrapped"}]
