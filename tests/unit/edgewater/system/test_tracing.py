"""Traces without a collector: what they cost where nobody wants any, and what is said where they cannot be made."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Iterator

import pytest

from edgewater.system import tracing
from tests.kit.processes import ROOT
from tests.kit.wait import DEADLINE_S

RECORD = """
import logging, sys
logging.basicConfig()
from edgewater.system import tracing
{before}
tracing.record("agent", "accept", tracing.begin(), ("cellar", 1, 2))
print(tracing.ON, any(name.startswith("opentelemetry.") for name in sys.modules))
"""


def _recorded(before: str = "", **environment: str) -> tuple[str, str]:
    """What a process of its own prints that records a span, and what it logs."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("OTEL_")}
    done = subprocess.run(
        [sys.executable, "-c", RECORD.format(before=before)], cwd=ROOT, env=kept | environment, capture_output=True,
        text=True, timeout=DEADLINE_S, check=True,
    )  # fmt: skip
    return done.stdout.strip(), done.stderr


@pytest.fixture
def nobody() -> Iterator[str]:
    """An address of the test's own at which nobody listens."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{held.getsockname()[1]}"


def test_nothing_is_loaded_where_nobody_wants_traces(nobody: str) -> None:
    """By the standard variables."""
    assert _recorded() == ("False False", "")
    for off in ({"OTEL_SDK_DISABLED": "true"}, {"OTEL_TRACES_EXPORTER": "none"}):
        assert _recorded(OTEL_EXPORTER_OTLP_ENDPOINT=nobody, **off) == ("False False", "")


def test_a_device_without_the_extra_says_so_and_goes_on(nobody: str) -> None:
    """Once, with the command that installs it."""
    missing = "sys.modules['opentelemetry'] = None\ntracing.record('agent', 'accept', 1, ('cellar', 1, 1))"
    said, logged = _recorded(missing, OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=nobody)
    assert said == "True False"
    assert logged.count("pip install 'edgewater[telemetry]'") == 1


def test_a_variable_that_is_wrong_stops_no_rows(nobody: str) -> None:
    """It is told, with the reason that OpenTelemetry has."""
    _, logged = _recorded(OTEL_EXPORTER_OTLP_ENDPOINT=nobody, OTEL_BSP_MAX_QUEUE_SIZE="-1")
    assert "no traces: invalid OpenTelemetry variables: max_queue_size" in logged


def test_the_id_of_a_trace_never_changes() -> None:
    """Parts of different versions make the same one, and so does SQL."""
    assert tracing.trace_id("cellar", 944552599679491668, 7) == "6c4ba350d152542c93293187203ad42f"
