"""The Java client on both logs: two programs, whose printed outcomes must be the same."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from edgewater_server.kafka.jars import class_path, java_command
from tests.kit.required import requires
from tests.kit.wait import DEADLINE_S

from .conftest import Log
from .matrix import shows

PROGRAMS = Path(__file__).parent / "java"
OUTCOMES = """\
created twice: TopicExistsException
too many replicas: InvalidReplicationFactorException
wrong setting: InvalidConfigurationException
unknown topic: UnknownTopicOrPartitionException
fewer partitions: InvalidPartitionsException
settings: 50000 1234
nodes: 1
last offset: 333
too large: RecordTooLargeException
read: true
record 30: 0 10 1030 k30 30
committed: 300 here
rest: 33
by time: 0
position kept: 5000
offsets: 100 333
beyond the end: OffsetOutOfRangeException
group: 1
deleted group: GroupIdNotFoundException
"""


GROUPS = """\
sent: [0, 1, 2, 3, 4]
read: [200, 200, 300, 150, 200]
cooperative gave up: 2
and kept the rest: true
static generations equal: true
static member stays: [one]
"""


@pytest.fixture(scope="module")
def classes(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The programs, compiled."""
    requires("kafka")
    requires("jdk")
    folder = tmp_path_factory.mktemp("classes")
    sources = [str(PROGRAMS / f"{name}.java") for name in ("Conformance", "Groups")]
    subprocess.run(["javac", "-cp", class_path(), "-d", str(folder), *sources], check=True, timeout=2 * DEADLINE_S)
    return folder


def outcomes(classes: Path, program: str, log: Log, name: str) -> tuple[str, str]:
    """What the program prints, and the end of its standard error."""
    java = java_command()
    assert java is not None
    done = subprocess.run(
        [java, "-XX:TieredStopAtLevel=1", "-Dlog4j2.level=OFF", "-cp", os.pathsep.join([str(classes), class_path()]),
         program, log.bootstrap, name],
        stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=3 * DEADLINE_S, check=False,
    )  # fmt: skip
    return done.stdout, done.stderr[-4000:]


@shows("Java 4.4", "admin, idempotent zstd producer, group, commits, offsets, delete records")
def test_the_java_client(any_log: Log, fresh: Callable[[str], str], classes: Path) -> None:
    """Admin, idempotent zstd producer, group consumer, offsets and deletions end as on Apache Kafka."""
    found, errors = outcomes(classes, "Conformance", any_log, fresh("java"))
    assert found == OUTCOMES, errors


@pytest.fixture(scope="module")
def groups(any_log: Log, classes: Path) -> tuple[str, str]:
    """What the program about groups prints, run once for each log."""
    return outcomes(classes, "Groups", any_log, "java-groups")


@shows("Java 4.4", "every codec; cooperative-sticky group; static membership")
def test_groups_of_the_java_client(any_log: Log, groups: tuple[str, str]) -> None:
    """Every codec, cooperative members, and a static one that comes back in the same generation."""
    found, errors = groups
    assert found.startswith(GROUPS), found + errors


@shows("Java 4.4", "transactions", embedded="TransactionalIdAuthorizationException")
def test_transactions_of_the_java_client(any_log: Log, groups: tuple[str, str], outcome: str) -> None:
    """Refused for good, or committed."""
    assert f"\ntransactions: {outcome}\n" in groups[0], groups[1]


@shows("Java 4.4", "group.protocol=consumer (KIP-848)", embedded="UnsupportedVersionException")
def test_newer_groups_of_the_java_client(any_log: Log, groups: tuple[str, str], outcome: str) -> None:
    """The client says that the log does not have the protocol, and how to go on."""
    assert f"\nnewer groups: {outcome}\n" in groups[0], groups[1]


@shows("Java 4.4", "share groups (KIP-932)", embedded="UnsupportedVersionException")
def test_share_groups_of_the_java_client(any_log: Log, groups: tuple[str, str], outcome: str) -> None:
    """The client says that the log does not have them."""
    assert f"\nshare groups: {outcome}\n" in groups[0], groups[1]
