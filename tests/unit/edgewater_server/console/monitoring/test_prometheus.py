"""The Prometheus metrics: strict conformance to the text format, counter resets, and the alerting rules."""

import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from edgewater_server.console.monitoring.prometheus import METRICS, DiskUsage, format_metrics
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report
from tests.support.data.statuses import make_function_entry, parse_statuses
from tests.support.wait import DEADLINE_S

RULES = Path(__file__).parents[5] / "edgewater_server" / "console" / "files" / "alerts.yml"
DEVICE = 'pi "4"\\n\n'
_SAMPLE = re.compile(r'([a-z_]+)(?:\{((?:[a-z_]+="(?:[^"\\\n]|\\[\\n"])*",?)+)\})? (-?[0-9.]+(?:e[+-]?[0-9]+)?)')
_LABEL = re.compile(r'([a-z_]+)="((?:[^"\\]|\\.)*)"')
_MEANT = {r"\\": "\\", r"\n": "\n", r"\"": '"'}

Samples = dict[tuple[str, frozenset[tuple[str, str]]], float]


def parse_metrics(text: str) -> Samples:
    """Parse the text format strictly: each metric must follow its HELP and TYPE lines, and no sample may repeat."""
    found: Samples = {}
    known: dict[str, str] = {}
    helped = now = ""
    assert text.endswith("\n")
    for line in text.splitlines():
        if line.startswith("# HELP "):
            helped = line.split(" ", 3)[2]
            assert helped not in known
        elif line.startswith("# TYPE "):
            _, _, now, kind = line.split(" ")
            assert now == helped
            assert kind in ("counter", "gauge", "summary")
            assert (kind == "counter") == now.endswith("_total")
            known[now] = kind
        else:
            match = _SAMPLE.fullmatch(line)
            assert match is not None, line
            assert match[1] == now
            labels = [
                (name, re.sub(r"\\.", lambda escape: _MEANT[escape[0]], value))
                for name, value in _LABEL.findall(match[2] or "")
            ]
            key = match[1], frozenset(labels)
            assert key not in found
            found[key] = float(match[3])
    return found


def document(**bridge: Any) -> dict[str, Any]:
    """Return a status with a bridge, a worker, a stopped service, and a device whose name needs escaping."""
    heard = {"device": DEVICE, "seen_at": 90.5, "rows": 7, "silent": True}
    files = {
        "bridge": {"pid": 1, "at": 100.0, "ready": True, "durable_rows": 100, "durable_batches": 10, **bridge},
        "bridge-devices": {"known": 3, "silent": 1, "devices": [heard]},
        "worker": {"pid": 2, "at": 100.0, "rows_landed": 90, "freshness": {"p50_s": 0.5, "p99_s": 1e-05}},
        f"agent-{DEVICE}": {
            "kind": "agent", "pid": 3, "at": 100.0, "device": DEVICE, "spool_batches": 0, "connected": "mqtt://broker",
            "functions": [make_function_entry(calls=5, failed=1, rows=8)],
        },
        "log": {"pid": 4, "at": 100.0},
    }  # fmt: skip
    alive = {name: name != "log" for name in files if name != "bridge-devices"}
    return build_status_report(
        StackObservation("data", 101.0, parse_statuses(files), alive, dict.fromkeys(alive, 1000), {}), None
    )


def test_metrics_match_the_status_document() -> None:
    status = document()
    found = parse_metrics(format_metrics(status, [DiskUsage("stack", 5, 50)]))
    assert found["edgewater_problems", frozenset()] == len(status["problems"]) > 0
    assert found["edgewater_parts", frozenset({("part", "log"), ("state", "down")})] == 1
    assert found["edgewater_bridge_rows_total", frozenset({("part", "bridge")})] == 100
    fresh = frozenset({("part", "worker"), ("quantile", "0.99")})
    assert found["edgewater_worker_freshness_seconds", fresh] == 1e-05
    assert found["edgewater_disk_free_bytes", frozenset({("holds", "stack")})] == 5
    assert found["edgewater_function_failed_calls_total", frozenset({("function", "boiler")})] == 1


def test_device_labels_appear_only_on_request_and_are_escaped() -> None:
    """Each name would create a permanent time series."""
    without, named = (format_metrics(document(), [], devices=devices) for devices in (False, True))
    assert "pi " not in without
    assert parse_metrics(without)["edgewater_devices_silent", frozenset()] == 1
    found = parse_metrics(named)
    assert found["edgewater_device_seen_timestamp_seconds", frozenset({("device", DEVICE)})] == 90.5
    assert found["edgewater_function_calls_total", frozenset({("device", DEVICE), ("function", "boiler")})] == 5


def test_restart_resets_only_that_services_counters() -> None:
    """Prometheus detects a reset only if no counter is a sum over several processes."""
    before, after = (parse_metrics(format_metrics(one, [])) for one in (document(), document(pid=9, durable_rows=0)))
    less = {key for key in before if key[0].endswith("_total") and after[key] < before[key]}
    assert less == {("edgewater_bridge_rows_total", frozenset({("part", "bridge")}))}
    assert after[next(iter(less))] == 0


def _rules() -> list[dict[str, Any]]:
    (group,) = yaml.safe_load(RULES.read_text("utf-8"))["groups"]
    return list(group["rules"])


def test_alert_rules_use_existing_metrics_and_have_annotations() -> None:
    for rule in _rules():
        named = set(re.findall(r"\bedgewater_\w+", rule["expr"]))
        assert named <= set(METRICS), rule["alert"]
        assert named or "up{" in rule["expr"]
        assert rule["annotations"].keys() == {"summary", "description"}


FIRES = {
    "EdgewaterUnreachable": {'up{job="edgewater"': "0x60"},
    "EdgewaterPartDown": {'edgewater_parts{part="log",state="down"': "1x60"},
    "EdgewaterPartRestarts": {'edgewater_part_restarts_total{part="log"': "0+1x60"},
    "EdgewaterNothingLands": {
        'edgewater_bridge_rows_total{part="bridge"': "0+60x60", 'edgewater_worker_rows_total{part="worker"': "5x60",
    },
    "EdgewaterLakeBehind": {
        'edgewater_bridge_batches_total{part="bridge"': "0+60x60",
        'edgewater_worker_lag_records{part="worker"': "400x60",
    },
    "EdgewaterDevicesSilent": {"edgewater_devices_silent{": "1x60"},
    "EdgewaterDeadLetters": {'edgewater_worker_dead_letters_total{part="worker"': "0x50 1x10"},
    "EdgewaterDiskNearlyFull": {
        'edgewater_disk_free_bytes{holds="stack"': "9x60", 'edgewater_disk_size_bytes{holds="stack"': "100x60",
    },
    "EdgewaterWarning": {'edgewater_warning{kind="function",name="scale"': "1x60"},
    "EdgewaterProblems": {"edgewater_problems{": "1x60"},
}  # fmt: skip
"""For each alert, the input series (one value per minute) that must fire it."""


def test_promtool_fires_each_alert_for_its_own_case_only(tmp_path: Path) -> None:
    assert {rule["alert"] for rule in _rules()} == FIRES.keys()
    promtool = shutil.which("promtool")
    if promtool is None:
        return
    tests = [
        {
            "interval": "1m",
            "input_series": [
                {"series": f'{name}{"" if name.endswith("{") else ","}instance="a"}}', "values": values}
                for name, values in series.items()
            ],
            "promql_expr_test": [
                {
                    "expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "59m",
                    "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1}],
                }
            ],
        }
        for alert, series in FIRES.items()
    ]  # fmt: skip
    cases = tmp_path / "cases.yml"
    cases.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": tests}))
    for command in (["check", "rules", str(RULES)], ["test", "rules", str(cases)]):
        done = subprocess.run([promtool, *command], capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
    lint = subprocess.run(
        [promtool, "check", "metrics"], input=format_metrics(document(), [], devices=True), capture_output=True,
        text=True, timeout=DEADLINE_S, check=False,
    )  # fmt: skip
    assert lint.returncode == 0, lint.stdout + lint.stderr


@pytest.mark.parametrize("name", sorted(METRICS))
def test_metric_names_follow_prometheus_conventions(name: str) -> None:
    kind, says = METRICS[name]
    assert (kind == "counter") == name.endswith("_total")
    assert says.endswith(".")
    assert not re.search(r"_(ms|us|kb|mb|s)(_|$)", name)
