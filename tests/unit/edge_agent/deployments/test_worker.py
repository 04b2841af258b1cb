"""No failure of a job ends the agent."""

import threading
from unittest.mock import Mock

import pytest

from edge_agent.deployments.worker import Worker
from edgewater.errors import EdgewaterError
from tests.support.wait import until


def run_failing_job() -> str:
    worker, errors = Worker(lambda: None), list[EdgewaterError]()
    worker.start(lambda: 1 / 0, Mock(side_effect=AssertionError), errors.append)
    until(worker.finish)
    assert not worker.busy
    return str(*errors)


def test_bug_in_a_job_is_reported() -> None:
    assert run_failing_job() == "ZeroDivisionError: division by zero"


def test_thread_that_cannot_start_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
    assert run_failing_job() == "the agent cannot start a thread: can't start new thread"
