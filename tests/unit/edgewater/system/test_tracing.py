"""Tracing when it is disabled or cannot be set up."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator

import pytest

from edgewater.system import tracing
from tests.support.processes import ROOT
from tests.support.wait import DEADLINE_S

RECORD = """
import logging, sys
logging.basicConfig()
from edgewater.system import tracing
{before}
tracing.record("agent", "accept", tracing.begin(), ("cellar", 1, 2))
print(tracing.ON, any(name.startswith("opentelemetry.") for name in sys.modules))
"""


def _recorded(before: str = "", **environment: str) -> tuple[str, str]:
    """Record a span in a new process, and return its standard output and its log."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("OTEL_")}
    done = subprocess.run(
        [sys.executable, "-c", RECORD.format(before=before)], cwd=ROOT, env=kept | environment, capture_output=True,
        text=True, timeout=DEADLINE_S, check=True,
    )  # fmt: skip
    return done.stdout.strip(), done.stderr


@pytest.fixture
def nobody() -> Iterator[str]:
    """A URL whose port the test has reserved and on which nothing listens."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{held.getsockname()[1]}"


def test_opentelemetry_is_not_imported_if_tracing_is_off(nobody: str) -> None:
    assert _recorded() == ("False False", "")
    for off in ({"OTEL_SDK_DISABLED": "true"}, {"OTEL_TRACES_EXPORTER": "none"}):
        assert _recorded(OTEL_EXPORTER_OTLP_ENDPOINT=nobody, **off) == ("False False", "")


def test_missing_extra_logs_one_warning_and_continues(nobody: str) -> None:
    missing = "sys.modules['opentelemetry'] = None\ntracing.record('agent', 'accept', 1, ('cellar', 1, 1))"
    output, logged = _recorded(missing, OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=nobody)
    assert output == "True False"
    assert logged.count("pip install '.[telemetry]'") == 1


def test_invalid_variable_logs_the_reason_and_continues(nobody: str) -> None:
    _, logged = _recorded(OTEL_EXPORTER_OTLP_ENDPOINT=nobody, OTEL_BSP_MAX_QUEUE_SIZE="-1")
    assert "no traces: invalid OpenTelemetry variables: max_queue_size" in logged


def test_trace_id_is_stable() -> None:
    """Services of different versions, and SQL queries, must derive the same id."""
    assert tracing.trace_id("cellar", 944552599679491668, 7) == "6c4ba350d152542c93293187203ad42f"
