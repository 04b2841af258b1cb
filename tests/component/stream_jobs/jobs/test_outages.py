"""Tests for steps with `wait=`, on a clock that only their pauses advance."""

import json
import socket
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

import httpx2
import pyarrow as pa
import pytest
import requests

from edgewater import Job
from edgewater.errors import RetryError
from edgewater.testing import JobKit
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.protocol import RunReply, RunRequest, decode_rows, encode_rows
from stream_jobs.jobs import outages, step_watchdog
from stream_jobs.jobs.job import StepsOutput, run_steps
from stream_jobs.jobs.outages import allow_waiting, describe_waiting_steps, is_outage

LIMIT_S = 100.0


class Service:
    """A service that is down until `up_at_s`, and the clock of the steps that wait for it."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.up_at_s = float("inf")
        self.calls = 0
        self.statuses: set[str] = set()

    def monotonic(self) -> float:
        return self.now_s

    def sleep(self, seconds: float) -> None:
        assert not step_watchdog._call_started_s, "the watchdog would take the pause for a hang"
        self.statuses.add(describe_waiting_steps())
        self.now_s += seconds

    def call(self) -> None:
        self.calls += 1
        if self.now_s < self.up_at_s:
            raise ConnectionRefusedError("down: http://me:secret@host/?key=secret")


@pytest.fixture
def service(monkeypatch: pytest.MonkeyPatch) -> Service:
    monkeypatch.setattr(outages, "time", service := Service())
    return service


def build_job(service: Service, needs_service: Callable[[int], bool] = lambda _: True, **options: Any) -> Job:
    job = Job("j")

    @job.step(stream="events", table="out", **{"wait": f"{LIMIT_S:g} s", **options})
    def enrich(rows: Any) -> Any:
        if any(map(needs_service, rows["n"].to_pylist())):
            service.call()
        return rows

    return job


def run_batches(job: Job, count: int) -> StepsOutput:
    with allow_waiting(lambda: False):
        return run_steps(job, "events", pa.table({"n": range(count)}), [1] * count)


def test_step_is_repeated_until_its_service_is_back(service: Service) -> None:
    service.up_at_s = 50
    output = run_batches(build_job(service), 4)
    assert (output.failures, output.appends["out"]) == ([], [pa.table({"n": range(4)})])
    assert 50 <= service.now_s <= 60
    error = "ConnectionRefusedError: down: http://***@host/?***"
    assert f"the service that step enrich calls, for up to 80 s more: {error}" in service.statuses
    assert describe_waiting_steps() == ""


def test_limit_applies_once_to_all_batches_and_again_after_a_recovery(service: Service) -> None:
    job = build_job(service, lambda n: n % 2 == 1)
    for _ in range(2):
        assert [failure.batch for failure in run_batches(job, 8).failures] == [1, 3, 5, 7]
        assert service.now_s == pytest.approx(LIMIT_S)

    service.up_at_s = 0
    assert run_batches(job, 8).failures == []
    service.now_s = 200
    service.up_at_s = 250
    assert run_batches(job, 8).failures == []


def test_service_that_stays_down_is_not_called_for_each_batch(service: Service) -> None:
    job = build_job(service)
    assert [failure.batch for failure in run_batches(job, 1000).failures] == [*range(1000)]
    assert service.calls < 60

    service.now_s += 1000
    assert len(run_batches(job.isolate_step("enrich"), 2).failures) == 2
    assert service.now_s == pytest.approx(LIMIT_S + 1000)


def test_only_a_running_step_with_wait_waits_and_only_for_an_outage(service: Service) -> None:
    assert len(run_batches(build_job(service, wait=None), 2).failures) == 2
    assert len(run_batches(build_job(service, lambda n: 1 / n < 0), 2).failures) == 1
    kit = JobKit(build_job(service))
    kit.feed("events", [{"n": 1}])
    assert "ConnectionRefusedError: down" in kit.dead_letters[0].reason
    assert service.now_s == 0


def run_counter(service: Service, should_stop: Callable[[], bool] | None, **options: Any) -> RunReply:
    """Run a step that changes its state and yields a row before it calls the service, for the rows 1 and 2 of 4."""
    job = Job("j")

    @job.step(stream="events", table="out", key="device", state={"seen": []}, wait=f"{LIMIT_S:g} s", **options)
    def count(row: Any, state: Any) -> Iterator[dict[str, Any]]:
        state["seen"].append(row["n"])
        yield {"seen": str(state["seen"])}
        if row["n"] in (1, 2):
            service.call()

    rows = encode_rows(pa.table({"device": ["d"] * 4, "n": range(4)}))
    return LocalRunner(job, should_stop).run(RunRequest("out", rows, [0, 1, 2, 3], ['["d"]'], [4], [None]))


def list_seen(reply: RunReply) -> list[str]:
    return [seen for part in reply.results["out"] for seen in decode_rows(part)["seen"].to_pylist()]


@pytest.mark.parametrize("codec", [None, (lambda state: json.dumps(state).encode(), json.loads)])
def test_stateful_step_is_repeated_from_its_earlier_state(service: Service, codec: Any) -> None:
    service.up_at_s = 50
    reply = run_counter(service, lambda: False, codec=codec)
    assert (reply.failures, list_seen(reply)) == ([], ["[0]", "[0, 1]", "[0, 1, 2]", "[0, 1, 2, 3]"])


@pytest.mark.parametrize(("should_stop", "waited_s"), [(lambda: False, LIMIT_S), (None, 0)])
def test_rows_of_a_stateful_step_fail_after_the_limit_or_at_once_outside_a_worker(
    service: Service, should_stop: Any, waited_s: float
) -> None:
    reply = run_counter(service, should_stop)
    assert ([failure.time_us for failure in reply.failures], list_seen(reply)) == ([1, 2], ["[0]", "[0, 3]"])
    assert service.now_s == pytest.approx(waited_s)


def test_stop_ends_the_wait_of_a_stateful_step_without_a_dead_letter(service: Service) -> None:
    with pytest.raises(RetryError, match="step count has stopped waiting"):
        run_counter(service, lambda: service.now_s >= 20)
    assert service.now_s < 20.2
    assert describe_waiting_steps() == ""


CLIENTS: dict[str, Callable[[str], Any]] = {
    "urllib": lambda url: urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=0.05),
    "requests": lambda url: requests.get(url, timeout=0.05, proxies={"http": "", "all": ""}),
    "httpx": lambda url: httpx2.get(url, timeout=0.05, trust_env=False, verify=False),
}


@pytest.mark.parametrize("is_listening", [False, True], ids=["refused", "silent"])
@pytest.mark.parametrize("client", CLIENTS)
def test_errors_of_http_clients_are_outages(client: str, is_listening: bool) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        if is_listening:
            server.listen()
        with pytest.raises((OSError, httpx2.HTTPError)) as raised:
            CLIENTS[client](f"http://127.0.0.1:{server.getsockname()[1]}/")
    assert is_outage(raised.value)


@pytest.mark.parametrize(("status", "expected"), [(503, True), (429, True), (404, False), (500, False)])
def test_http_status_decides_whether_an_answer_is_an_outage(status: int, expected: bool) -> None:
    response = requests.Response()
    response.status_code = status
    assert is_outage(requests.HTTPError(response=response)) == expected
    assert is_outage(httpx2.HTTPStatusError("", request=None, response=httpx2.Response(status))) == expected
    with urllib.error.HTTPError("", status, "", None, None) as error:
        assert is_outage(error) == expected


@pytest.mark.parametrize("error", [KeyError("x"), FileNotFoundError(2, "x"), requests.exceptions.MissingSchema()])
def test_mistakes_are_not_outages(error: Exception) -> None:
    assert not is_outage(error)
