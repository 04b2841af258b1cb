"""`edgewater check` warns of what the project's files prove cannot work, and of nothing that may still work."""

import json
from pathlib import Path

import pytest

from lake.commits import open_commits
from tests.support.forked import run
from tests.support.processes import edgewater

FILES = {
    "plant.py": """
from edgewater import Job

job = Job("plant")
job.sql("days", "SELECT device, ts::DATE AS day, max(value) AS highest FROM readings GROUP BY ALL", stored=True)
HOURS = "SELECT device, time_bucket(INTERVAL 1 HOUR, ts) AS ts, avg(value) AS mean FROM readings GROUP BY ALL"
job.sql("hours", HOURS, stored=True)
job.sql("closed", HOURS, final="1 min")
job.sql("hot", "SELECT device, ts, value FROM readings WHERE value > 90")
job.sql("everything", "FROM wide")
job.sql("pairs", "SELECT device, ts, flow * head AS power FROM wide", stored=True)
job.sql("priced", "SELECT * FROM readings JOIN prices USING (name)")
job.sql("seen", "SELECT device, max(ts) AS last FROM wide GROUP BY ALL")


@job.step(stream="readings", table="scores")
def score(rows):
    return rows
""",
    "gate.py": "from edgewater import Job\n\njob = Job('gate')\njob.sql('openings', 'FROM gate')\n",
    "shaft.py": "from edgewater import Job\n\njob = Job('shaft')\njob.sql('turns', 'FROM readings')\n",
    "horn.py": """
from edgewater import every

@every(1, stream="shaft")
def horn():
    return {"rms": 1.0}

@every(1)
def relay1():
    return {"closed": 1}
""",
}


def rule(**keys):
    keys = {"name": " ".join(map(str, keys.values())), **keys, "to": []}
    return "[[alarms]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())


def export(table, where=""):
    return f"[[results]]\ntable = '{table}'\nwhere = '{where}'\nto = 'log'\n"


def call(function):
    return f"[to.{function}]\ncall = '{function}'\nstart = {{}}\n"


WRONG = {
    rule(stream="hot", reading="value", above=1): "hot is a query whose rows can change",
    rule(stream="hours", reading="mean", silent="1h"): 'watch that with table = "VIEW"',
    rule(stream="wide", reading="flow", above=1): "wide is a query",
    rule(stream="plant", reading="mean", above=1): "plant is the name of a job",
    rule(table="Plant", ends_after="1h"): "plant is the name of a job",
    rule(table="", ends_after="1h"): "cannot be the name of a table",
    rule(table="days", ends_after="1d"): "days has no ts",
    rule(table="seen", ends_after="1d"): "seen has no ts",
    rule(sql="SELECT device FROM plant"): "plant is the name of a job",
    rule(sql="SELECT max(value) AS value FROM latest"): "no column named device",
    rule(sql="SELECT count(*) FROM devices"): "no column named device",
    rule(sql="SELECT device FROM hours WHERE maen > 1"): "there is no column maen; hours has device, ts, mean",
    rule(reading="disk.*.used", above=90): "not a pattern",
    rule(sql="SELECT device FROM readings WHERE name = 'disk.*'"): "not a pattern",
    export("days", "maximum > 5"): "there is no column maximum",
    export("hot", "mean > 5"): "there is no column mean",
    call("hron"): "did you mean 'horn'?",
    call("horns"): "did you mean 'horn'?",
    call("Horn"): "did you mean 'horn'?",
}
CORRECT = [
    rule(stream="closed", reading="mean", above=1),
    rule(stream="scores", reading="anything", above=1),
    rule(stream="gate", reading="open", above=0),
    rule(stream="shaft", reading="rms", above=1),
    rule(stream="unknown", reading="rms", above=1),
    rule(reading="1-0:1.8.0*255", above=1),
    *(rule(table=table, ends_after="1h") for table in ("HOT", "closed", "scores", "pairs", "priced", "unknown")),
    *(rule(sql=f"SELECT device FROM {table} WHERE flow > 1") for table in ("wide", "everything", "scores", "priced")),
    rule(sql="SELECT device FROM devices WHERE label_kind = 'gas'"),
    rule(sql="SELECT device FROM device_readings WHERE label_kind = 'gas'"),
    rule(sql="SELECT device FROM days JOIN limits USING (device) WHERE highest > allowed"),
    rule(sql="SELECT device FROM hop(wide, every := INTERVAL 1 DAY, length := INTERVAL 2 DAY) WHERE flow > 1"),
    rule(sql="SELECT device FROM latest WHERE ts > now() - INTERVAL 1 HOUR AND value < 10"),
    rule(sql="SELECT device FROM readings_1m WHERE max > 1"),
    rule(sql="SELECT device FROM readings_1h WHERE mean > 1"),
    rule(sql="SELECT device FROM edgewater_alarms WHERE state = 'raised'"),
    export("days", "highest > 5"),
    export("pairs", "power > 5"),
    export("closed", "mean > 5"),
    export("everything", "flow > 5"),
    *map(call, ("horn", "relay2", "horn_off", "siren")),
]


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("EDGEWATER_PROJECT", raising=False)


def list_warnings(settings, files=FILES):
    for name, text in files.items():
        Path(name).write_text(text)
    Path("edgewater.toml").write_text(f"{settings}[project]\nfiles = {[*files]}\n[to.log]\nfile = 'log.jsonl'\n")
    Path("edgewater.toml").chmod(0o644)

    done = run(edgewater("check"))

    assert done.returncode == 0, done.stdout + done.stderr
    return [line.removeprefix("warning: ") for line in done.stdout.splitlines() if line.startswith("warning: ")]


@pytest.mark.parametrize("has_lake", [False, True])
def test_each_mistake_gets_one_warning_at_its_line(has_lake):
    if has_lake:
        open_commits("edgewater-data/lake", create=True).close()

    warnings = [warning for warning in list_warnings("".join(WRONG)) if warning.startswith("edgewater.toml")]

    assert len(warnings) == len(WRONG), warnings
    first_line = 1
    for (settings, words), warning in zip(WRONG.items(), warnings, strict=True):
        assert words in warning
        assert 0 <= int(warning.split(":")[1]) - first_line < settings.count("\n"), warning
        first_line += settings.count("\n")


def test_what_may_still_work_gets_no_warning():
    retention = "[worker]\nretention = 'hours=1y,closed=1y,pairs=1y,scores=1y,gate=1y,readings_1h=9y,unknown=1y'\n"

    assert list_warnings("".join(CORRECT) + retention) == []


def test_retention_that_cannot_delete_anything_gets_a_warning():
    dated, view, builtin, job = list_warnings("[worker]\nretention = 'days=1y,hot=1y,wide=1y,plant=1y'\n")

    assert dated.startswith("edgewater.toml:2: the retention of days deletes nothing: days has no timestamp column")
    assert "hot is a view" in view
    assert "wide is a view" in builtin
    assert "plant is the name of a job" in job


def test_pattern_in_a_query_or_a_confirmation_gets_a_warning():
    control = "[controls.fan]\ndevice = 'attic'\nmqtt = 'fan'\non = '1'\noff = '0'\nconfirm = 'POWER*'\n"

    warnings = list_warnings(control, {"disks.sql": "FROM readings WHERE name = 'disk.*'"})

    locations = [warning.partition(": ")[0] for warning in warnings if "not a pattern" in warning]
    assert locations == ["disks.sql:1", "edgewater.toml:6"]
