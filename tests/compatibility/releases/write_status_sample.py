"""Write the sample `status`: the status files of a running stack, and the release's own `status --json` of it.

The stack has a function that works and one that fails, a job whose step fails, and a mapping. Releases that have them
also run a stored query, a stateful step, an open alarm whose receiver fails, and afterwards a controller.
"""

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

from tests.compatibility.releases.release_commands import EDGEWATER, keep_only, running, until
from tests.compatibility.releases.write_deployment_sample import create_server, running_controller, running_service

FUNCTIONS = """\
from edgewater import every


@every(0.5)
def boiler():
    return {"temperature": 91.5}


@every(0.5)
def pump():
    return 1 / 0
"""
FAILING_JOB = """\
from edgewater import Job

job = Job("hot")


@job.step(stream="readings", table="hot")
def above_90(rows):
    return 1 / 0
"""
DERIVING_JOB = """\
from edgewater import Job

job = Job("totals")
job.sql("days", "SELECT time_bucket(INTERVAL 1 DAY, ts) AS day, count(*) AS n FROM readings GROUP BY ALL", stored=True)


@job.step(stream="readings", table="running", key="device", state={"count": 0})
def running(row, state):
    state["count"] += 1
    return {"count": state["count"]}
"""
MAPPING = """\
[worker]
retention = "reading=30d"

[[mappings]]
name = "zigbee"
preset = "zigbee2mqtt"
"""
ALARM = """
[[alarms]]
name = "too hot"
reading = "temperature"
above = 80
to = "pager"

[to.pager]
file = "missing/messages.jsonl"
"""


def has_command(name: str) -> bool:
    return subprocess.run([*EDGEWATER, name, "--help"], capture_output=True, check=False).returncode == 0


def copy_statuses(folder: Path) -> None:
    folder.mkdir(exist_ok=True)
    for path in Path("data/run").glob("*.json"):
        (folder / path.name).write_bytes(path.read_bytes())


def read_report() -> dict[str, Any]:
    command = [*EDGEWATER, "status", "--json", "--dir", "data"]
    return json.loads(subprocess.run(command, capture_output=True, check=False).stdout)


def is_settled(has_alarms: bool) -> bool:
    report = read_report()
    has_dead_letters = any(worker["dead_letters"] for worker in report["workers"])
    is_running = all(process["state"] in ("running", "waiting") for process in report["processes"])
    has_tables = report.get("tables") != []
    return has_dead_letters and is_running and has_tables and ("pager" in str(report["problems"])) == has_alarms


def list_function_errors(report: dict[str, Any]) -> list[str | None]:
    return [function.get("last_error") for function in report["functions"]]


def try_save_report_and_statuses() -> bool:
    """Return False if an error has changed meanwhile, as it does when a function has failed for 30 s."""
    report = read_report()
    Path("report.json").write_text(json.dumps(report))
    copy_statuses(Path("files"))
    return list_function_errors(read_report()) == list_function_errors(report)


def main() -> None:
    has_alarms = has_command("alarms")
    Path("boiler.py").write_text(FUNCTIONS)
    Path("hot.py").write_text(FAILING_JOB)
    Path("totals.py").write_text(DERIVING_JOB)
    Path("edgewater.toml").write_text(MAPPING + ALARM if has_alarms else MAPPING)

    options = ["--functions", "boiler.py", "--jobs", "hot.py", "--config", "edgewater.toml", "--device", "pi"]
    if has_alarms:
        options += ["--jobs", "totals.py"]

    with running("up", *options, "--dir", "data", "--mqtt-port", "0", "--http-port", "0", ready="Ctrl-C ends"):
        until(lambda: is_settled(has_alarms), "every failure shows")
        until(try_save_report_and_statuses, "the report matches the files")

    if has_command("controller"):
        shutil.rmtree("data")
        create_server()
        with running_service("mqtt") as broker, running_controller(broker["port"]):
            copy_statuses(Path("remote"))

    keep_only("files", "remote", "report.json")
    Path("data").rmdir()


if __name__ == "__main__":
    main()
