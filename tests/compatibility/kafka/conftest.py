"""Fixtures that run each conformance test twice: against the embedded log and against Apache Kafka."""

import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest
from kafka import KafkaAdminClient
from kafka import errors as kafka_errors

from tests.support.cases import extended_except
from tests.support.required import requires
from tests.support.services.servers import EmbeddedLog, Kafka
from tests.support.wait import until

from .matrix import rows_of

_NUMBERS = itertools.count(1)


@dataclass(frozen=True)
class Log:
    """The address of a log, and its kind: `embedded` or `kafka`."""

    kind: str
    bootstrap: str


@pytest.fixture(scope="session", params=extended_except(["embedded", "kafka"], "embedded"))
def any_log(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Log]:
    """A log that all tests share. Each test gets its own names from `fresh`.

    The cases on Kafka check the tests' expectations and not the embedded log, so they are `extended`.
    """
    directory = tmp_path_factory.mktemp(f"conformance-{request.param}")
    if request.param == "embedded":
        with EmbeddedLog(directory / "log", directory / "run", "--maintenance-interval-ms", "200") as embedded:
            yield Log("embedded", embedded.bootstrap_servers)
    else:
        requires("kafka")
        with Kafka(directory / "kafka", directory / "run") as kafka:
            _wait_for_coordinator(kafka.bootstrap_servers)
            yield Log("kafka", kafka.bootstrap_servers)


def _wait_for_coordinator(bootstrap: str) -> None:
    """Wait until Kafka has created its offsets topic, which it does on the first request for a group."""
    admin = KafkaAdminClient(bootstrap_servers=bootstrap)

    def coordinates() -> bool:
        try:
            return admin.list_group_offsets("nobody") == {"nobody": {}}
        except kafka_errors.RetriableError:
            return False

    try:
        until(coordinates, what="the group coordinator")
    finally:
        admin.close()


@pytest.fixture
def fresh() -> Callable[[str], str]:
    """Generates names that no other test uses."""
    return lambda name: f"{name}-{next(_NUMBERS)}"


@pytest.fixture
def admin(any_log: Log) -> Iterator[KafkaAdminClient]:
    """kafka-python's admin client."""
    client = KafkaAdminClient(bootstrap_servers=any_log.bootstrap)
    yield client
    client.close()


@pytest.fixture
def outcome(request: pytest.FixtureRequest, any_log: Log) -> str:
    """The outcome that the test's `@shows` expects on this log: `yes`, or the error that the client gets."""
    (row,) = rows_of(request.function)
    expected: str = getattr(row, any_log.kind)
    return expected
