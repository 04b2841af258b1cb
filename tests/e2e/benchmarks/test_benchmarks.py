"""Run benchmarks briefly and check that their own correctness checks pass.

CI runs one, and `make test-all` adds those of `make bench`. The seed chooses one of the others, so `make explore`
reaches them all. `EDGEWATER_SEED=N pytest tests/e2e/benchmarks -k other` runs the entry N of OTHER_RUNS.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.forked import run
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.wait import DEADLINE_S

BENCHMARKS = [
    ("log_beside_kafka.py", ["--embedded-only"], "every record was given back as it was appended"),
    ("mapping.py", [], "each value published is in the log exactly once"),
    ("mapping_http.py", [], "each value is in the log exactly once"),
    ("table_files.py", [], "both have the same values"),
    ("import_history.py", [], "each reading is stored once"),
    ("devices.py", [], "each row of each device once, with its value"),
    ("small_devices.py", [], "each is there once"),
    ("small_devices.py", ["--cases", "thermostat", "--mqtt5", "--tls", "--without-syncs"], "each is there once"),
    ("steady_fleet.py", ["--idle", "--backlog"], "every message is acknowledged, and each reading is stored once"),
    ("shared_maintenance.py", [], "each lake has the readings that were written"),
    ("lasting_rate.py", ["--victoria-metrics"], "each program has the readings that were sent, and each alarm came"),
    ("many_bridges.py", [], "each reading is in the lake once"),
    ("stateful_steps.py", [], "each key and each result is there"),
    ("stored_steps.py", [], "each row has its score"),
    ("many_steps.py", [], "each step has counted each row"),
    ("slow_steps.py", [], "each row has one result"),
    ("exported_rows.py", [], "each order has arrived once"),
    ("topic_to_topic.py", [], "each result equals its recomputation"),
    ("table_copies.py", [], "each order has arrived once"),
    ("schema_formats.py", [], "each program has read each record"),
    ("derived_tables.py", [], "each table equals its query"),
    ("gateway.py", [], "each answer is the function's"),
    ("deployments.py", [], "every device runs the last revision"),
    ("soak.py", [], "the jobs' results are right, and no service restarted"),
    ("device_state.py", [], "every component has every device"),
    ("shared_status.py", [], "the reader has every device as the bridge has it"),
    ("metered_link.py", [], "every row that was sent is in the lake"),
    ("typical_site.py", [], "every site has its rows, and no service restarted"),
    ("quiet.py", [], "all rows landed"),
    ("flash_writes.py", [], "every batch accepted is in the spool or durable"),
    ("installed_agent.py", [], "no reading is doubled, or lost without a fault"),
    ("pictures.py", [], "every picture has its digest"),
    ("queries.py", [], "both answer the same"),
    ("dashboard.py", [], "every chart has the readings that were written"),
    ("counter_panels.py", [], "each total is what its meter has used"),
    ("remote_lake.py", [], "each result equals the local lake's"),
    ("scans.py", [], "each read has all rows"),
    ("small_queries.py", [], "each result equals the release's"),
    ("latest.py", [], "each result equals the release's"),
    ("series_macros.py", [], "each pair has the same result"),
    ("wide_names.py", [], "each result equals PIVOT's"),
    ("postgres_port.py", [], "both servers gave the same answers"),
    ("end_to_end.py", [], "every row accepted landed, none twice, in each run"),
    ("alarms.py", [], "each alarm came once"),
    ("controls.py", [], "each plug got its commands, and no others"),
    ("years.py", [], "each hour has its readings"),
    ("old_site.py", ["--only", "upkeep", "logs"], "every answer agrees with the history"),
    ("lived_site.py", [], "no row was exported again"),
    ("jobs.py", [], "every program has counted every message"),
]
WITHOUT_QUICK = [
    ("storage.py", ["--days", "1"], "maintained, minutes as a view"),
    ("device.py", ["--seconds", "1"], "its function"),
    ("function_rows.py", ["--rounds", "1", "--seconds", "1"], "with a full spool"),
    ("mqtt_broker.py", ["--sizes", "200", "--seconds", "0.2", "--runs", "1", "--devices", "5"], "after a backlog"),
    ("s3_requests.py", ["--after", "1", "--seconds", "5"], "in 30 days"),
]
RUNS = [*((script, ["--quick", *options], expected) for script, options, expected in BENCHMARKS), *WITHOUT_QUICK]
CI_SCRIPT = "mapping.py"


def list_scripts_of_make_bench() -> list[str]:
    (names,) = re.findall(r"^BENCHMARKS := (.+)$", (ROOT / "Makefile").read_text(), re.MULTILINE)
    return [f"{name}.py" for name in names.split()]


REGULAR_SCRIPTS = {CI_SCRIPT, *list_scripts_of_make_bench()}
OTHER_RUNS = [row for row in RUNS if row[0] not in REGULAR_SCRIPTS]


def test_every_benchmark_is_listed() -> None:
    scripts = {path.name for path in (ROOT / "benchmarks").glob("*.py")}
    # This script only judges the times that tests record, which a busy machine would exceed.
    assert scripts - {script for script, _, _ in RUNS} == {"bounds.py"}


@pytest.mark.parametrize(
    ("script", "options", "expected"),
    [
        pytest.param(*row, id=row[0], marks=() if row[0] == CI_SCRIPT else pytest.mark.extended)
        for row in RUNS
        if row[0] in REGULAR_SCRIPTS
    ],
)
def test_quick_benchmark_exits_0_and_reports_correct_results(
    script: str, options: list[str], expected: str, tmp_path: Path
) -> None:
    check_benchmark(script, options, expected, tmp_path)


@pytest.mark.extended
def test_one_other_benchmark_exits_0_and_reports_correct_results(seed: int, tmp_path: Path) -> None:
    check_benchmark(*OTHER_RUNS[seed % len(OTHER_RUNS)], tmp_path)


def check_benchmark(script: str, options: list[str], expected: str, tmp_path: Path) -> None:
    if script in ("gateway.py", "deployments.py"):
        requires("mosquitto")
    if script == "lasting_rate.py":
        requires("victoria-metrics")
    if script == "lived_site.py":
        requires("c-compiler")
    if script == "metered_link.py":
        requires("two-machines")
    if script == "postgres_port.py":
        requires("postgresql")
    if script == "controls.py":
        requires("moto")
    if script == "s3_requests.py":
        requires("minio")
    command = [sys.executable, ROOT / "benchmarks" / script, *options]
    timeout_s = 4 * DEADLINE_S
    if script == "pictures.py":
        # It has a memory limit, and the libraries that a forked process inherits would add about 70 MB.
        done = subprocess.run(command, cwd=tmp_path, timeout=timeout_s, capture_output=True, text=True, check=False)
    elif script in ("counter_panels.py", "dashboard.py", "postgres_port.py", "remote_lake.py", "small_queries.py"):
        # The console yields the CPU to every process of its session, so other tests would make its queries time out.
        done = subprocess.run(
            command,
            cwd=tmp_path,
            timeout=timeout_s,
            capture_output=True,
            text=True,
            check=False,
            start_new_session=True,
        )
    else:
        done = run(command, cwd=tmp_path, timeout=timeout_s)
    text = done.stdout + done.stderr
    assert done.returncode == 0, text
    assert expected in text
