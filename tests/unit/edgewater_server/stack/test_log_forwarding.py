"""How `up` turns its services' text logs into records."""

from datetime import datetime
from pathlib import Path

from edgewater_server.stack.log_forwarding import parse_records
from edgewater_server.status.service_logs import read_last_lines

LOG = """\
2026-03-01 10:00:00,250 ERROR edgewater.worker: 100% failed
    on two lines
    Traceback (most recent call last):
      File "job.py", line 1
    KeyError: 'a'
printed
2026-03-01 10:00:01,000 INFO edgewater.engine started
2026-13-01 10:00:02,000 INFO no: such month
edgewater: it failed
"""


def test_a_text_log_becomes_one_record_for_each_message(tmp_path: Path) -> None:
    (tmp_path / "worker.log").write_text(LOG)
    records = list(parse_records(read_last_lines(tmp_path, ["worker"], 100)))
    assert [(record.levelname, record.name, record.getMessage()) for record in records] == [
        ("ERROR", "edgewater.worker", "100% failed\non two lines"),
        ("INFO", "stdout", "printed"),
        ("INFO", "edgewater.engine", "started"),
        ("INFO", "no", "2026-13-01 10:00:02,000 INFO no: such month"),
        ("ERROR", "stdout", "edgewater: it failed"),
    ]
    assert records[0].exc_text == "Traceback (most recent call last):\n  File \"job.py\", line 1\nKeyError: 'a'"
    assert records[0].created == datetime(2026, 3, 1, 10, 0, 0, 250_000).timestamp()  # noqa: DTZ001 - logs use local time
    assert {record.edgewater_service for record in records} == {"worker"}
