"""Commands escape terminal control sequences in the names, reasons and payloads that they print."""

import json
import os
import sqlite3
import time
from datetime import UTC, datetime
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from edge_agent.spool_file import FILE_NAME
from edgewater.cli.main import main
from tests.faults.fuzz.known import assert_safe_for_terminal
from tests.support.data.spooled import append_batches, batch, open_spool
from tests.support.data.statuses import make_function_entry

EVIL = "\x1b[2J\x1b]0;owned\x07\x9b31m\u202eevil\u2066\r\n2026-01-01 ERROR forged"
"""Clears the screen, sets its title, a C1 sequence, text from right to left, and a line that nobody logged."""
PAYLOAD = json.dumps({EVIL: 1}, ensure_ascii=False)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A data folder whose lake, status files and spool all contain control sequences."""
    folder = tmp_path_factory.mktemp("hostile")
    at = pa.array([datetime(2026, 1, 1, tzinfo=UTC)], pa.timestamp("us", tz="UTC"))
    rows = {"ts": at, "device": [EVIL], "epoch": [5], "seq": [1], "row": pa.array([0], pa.int32()), "received_at": at}
    letter = {
        "payload": [EVIL.encode()], "reason": [EVIL], "topic": [EVIL], "partition": pa.array([0], pa.int32()),
        "offset": [7], "device": [EVIL], "job": [EVIL], "received_at": at,
    }  # fmt: skip
    with lake.open(folder / "lake", create=True) as here:
        here.commit({"events": pa.table({**rows, EVIL[:40]: [EVIL]}), "dead_letters": pa.table(letter)})
    run = folder / "run"
    run.mkdir()
    base = {"pid": os.getpid(), "started_at": time.time(), "at": time.time()}
    (run / "bridge.json").write_text(json.dumps({
        **base, "kind": "bridge", "name": EVIL, "durable_rows": 1, "ready": False,
        "mqtt": EVIL, "log": EVIL, "alarms": [EVIL],
        "brokers": [{"broker": EVIL, "state": EVIL}],
    }))  # fmt: skip
    (run / "bridge-devices.json").write_text(json.dumps({
        **base, "known": 1, "devices": [{"device": EVIL, "seen_at": 1.0, "reported_at": 1.0, "problem": EVIL}],
    }))  # fmt: skip
    (run / "agent-a.json").write_text(json.dumps({
        **base, "kind": "agent", "device": EVIL, "spool_batches": 1, "last_error": EVIL, "state": EVIL,
        "functions": [make_function_entry(name=EVIL, state=EVIL, last_error=EVIL, url=EVIL)],
    }))  # fmt: skip
    spool = open_spool(folder / "spool")
    append_batches(spool, batch(1.0))
    spool.close()
    with sqlite3.connect(folder / "spool" / FILE_NAME) as database:
        database.execute("UPDATE messages SET stream = ?", (EVIL,))
        database.execute("UPDATE properties SET value = ? WHERE name = 'device'", (EVIL,))
    database.close()
    (folder / "edgewater.toml").write_text('[[mappings]]\nname = "z"\ntopic = "#"\ndevice = "d"\n')
    return folder


@pytest.mark.parametrize(
    "line",
    [
        "status --dir .",
        "lake query --dir lake|FROM events",
        "lake query --dir lake|SELECT no_such FROM events",
        'lake query --dir lake|SELECT * FROM "EVIL"',
        "lake schema --dir lake events",
        "lake tables --dir lake",
        "lake log --dir lake",
        "lake show --dir lake 1",
        "lake status --dir lake",
        "lake doctor --dir lake",
        "dead-letters list --dir lake",
        "dead-letters show --dir lake|EVIL/0/7",
        "agent spool --dir spool",
        "agent run --device|EVIL",
        "agent replay --device d --time t|EVIL",
        "mapping check --config edgewater.toml --topic a --payload|PAYLOAD",
        "mapping check --config edgewater.toml --json --topic a --payload|PAYLOAD",
        "mapping check --config edgewater.toml --topic a --payload|EVIL",
        "|EVIL",
    ],
)  # fmt: skip
def test_commands_escape_control_sequences(
    folder: Path, line: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """In each case the text after | is one argument, in which names stand for the constants above."""
    monkeypatch.chdir(folder)
    words, _, last = line.partition("|")
    last = last.replace("PAYLOAD", PAYLOAD).replace("EVIL", EVIL)
    main([*words.split(), *filter(None, [last])])
    found = capsys.readouterr()
    assert_safe_for_terminal(found.out + found.err)
    assert found.out + found.err
    assert not [one for one in (found.out + found.err).splitlines() if one.startswith("2026-01-01 ERROR")]
