"""A receiver gets no row again whose record an earlier release has written, and it gets all later rows."""

from edgewater_server.alarms.exports import destination_export, unsent_rows
from tests.compatibility.releases.behaviour_probes import Version
from tests.component.edgewater_server.alarms.exports.test_row_queries import list_numbers, set_stock
from tests.component.edgewater_server.alarms.exports.test_unsent_rows import (
    EXPORT,
    NOW,
    list_sent,
    read_messages,
    restart,
)
from tests.component.edgewater_server.alarms.test_service import ME, AlarmSetup
from tests.support.services.released import released_program

RUN_RELEASE = """
import sys
from datetime import datetime
from pathlib import Path

import pyarrow as pa

import edgewater
from edgewater_server.alarms.service import AlarmService
from lake.commits import open_commits

ts = datetime.fromisoformat(sys.argv[1])
for values in ([5], [2, 8, 8, 8]):
    with edgewater.open("lake", create=True) as lake, lake.transaction() as transaction:
        if values != [5]:
            transaction.delete("made", "true")
        transaction.append("made", pa.table({"ts": [ts] * len(values), "stock": values}))
    service = AlarmService(Path("edgewater.toml"), Path(), open_commits("lake"), read_status=lambda _: None)
    service.run_once()
    service.close(60)
"""


def test_upgrade_sends_nothing_old_and_then_every_copy_and_returning_row(tmp_path, monkeypatch):
    (tmp_path / "edgewater.toml").write_text(EXPORT + ME.format(tmp_path / "told.jsonl"))
    done = Version(released_program("fa8fc09e")).run("-c", RUN_RELEASE, NOW.isoformat(), folder=tmp_path)
    assert done.returncode == 0, done.stderr

    # Each scan adopts only one row.
    monkeypatch.setattr(destination_export, "ROWS_MAX", 1)
    monkeypatch.setattr(unsent_rows, "_SCANS_AHEAD", 1)
    stack = AlarmSetup(tmp_path, EXPORT)
    assert sorted(list_sent(stack, "stock")) == [2, 5, 8]
    restart(stack)
    restart(stack, passes=3)
    assert len(list_sent(stack, "stock")) == 3

    # The 5 had left before the upgrade, and the 2 leaves after it.
    for values in ((8, 8, 8, 8), (5,), (2,)):
        set_stock(stack, *values)
        restart(stack, passes=5 if values == (5,) else 1)  # Each scan deletes only one row.
    assert list_sent(stack, "stock")[3:] == [8, 5, 2]
    assert list_numbers(stack)[3:] == [4, 2, 2]


def test_export_of_0_10_keeps_its_ids_and_deletes_only_the_rows_that_leave_later(tmp_path):
    (tmp_path / "edgewater.toml").write_text(EXPORT + ME.format(tmp_path / "told.jsonl"))
    done = Version(released_program("12f93add")).run("-c", RUN_RELEASE, NOW.isoformat(), folder=tmp_path)
    assert done.returncode == 0, done.stderr

    stack = AlarmSetup(tmp_path, EXPORT)
    earlier = read_messages(stack)
    assert list_sent(stack, "stock") == [5, 2, 8, 8, 8]
    restart(stack, passes=2)
    assert read_messages(stack) == earlier

    set_stock(stack, 8, 8, 8, 8)
    restart(stack)
    deletion, row = read_messages(stack)[5:]
    assert (deletion["key"], deletion["row"]) == (earlier[1]["id"], None)
    assert row["id"] == row["key"] == earlier[2]["id"] + "-4"
