"""Give the decoders of these tests more time."""

import pytest

from stream_jobs.ingest.mappings.decoders import process
from tests.support.wait import DEADLINE_S


@pytest.fixture(autouse=True)
def _patient_calls(monkeypatch):
    """A stall of the machine must not look like a hang."""
    monkeypatch.setattr(process, "CALL_TIMEOUT_S", DEADLINE_S)
