"""Run two Java client programs against both logs, and compare the outcomes that they print."""

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from edgewater_server.brokers.kafka.jars import class_path
from tests.support.compilers import JAVA_RELEASE
from tests.support.required import requires
from tests.support.wait import DEADLINE_S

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
    """The compiled programs."""
    requires("kafka")
    requires("jdk")
    folder = tmp_path_factory.mktemp("classes")
    sources = [str(PROGRAMS / f"{name}.java") for name in ("Conformance", "Groups")]
    command = ["javac", "--release", str(JAVA_RELEASE), "-cp", class_path(), "-d", str(folder)]
    subprocess.run([*command, *sources], check=True, timeout=2 * DEADLINE_S)
    return folder


def outcomes(classes: Path, program: str, log: Log, name: str) -> tuple[str, str]:
    """Run a program, and return its output and the end of its standard error."""
    done = subprocess.run(
        ["java", "-XX:TieredStopAtLevel=1", "-Dlog4j2.level=OFF", "-cp", os.pathsep.join([str(classes), class_path()]),
         program, log.bootstrap, name],
        stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=3 * DEADLINE_S, check=False,
    )  # fmt: skip
    return done.stdout, done.stderr[-4000:]


@shows("Java 4.4", "admin, idempotent zstd producer, group, commits, offsets, delete records")
def test_java_admin_producer_and_consumer_behave_as_on_kafka(
    any_log: Log, fresh: Callable[[str], str], classes: Path
) -> None:
    found, errors = outcomes(classes, "Conformance", any_log, fresh("java"))
    assert found == OUTCOMES, errors


@pytest.fixture(scope="module")
def groups(any_log: Log, classes: Path) -> tuple[str, str]:
    """The output of the program that tests groups. It runs once for each log."""
    return outcomes(classes, "Groups", any_log, "java-groups")


@shows("Java 4.4", "every codec; cooperative-sticky group; static membership")
def test_java_client_handles_every_codec_and_cooperative_and_static_members(
    any_log: Log, groups: tuple[str, str]
) -> None:
    found, errors = groups
    assert found.startswith(GROUPS), found + errors


@shows("Java 4.4", "transactions", embedded="TransactionalIdAuthorizationException")
def test_java_transactions_commit_on_kafka_and_fail_on_the_embedded_log(
    any_log: Log, groups: tuple[str, str], outcome: str
) -> None:
    assert f"\ntransactions: {outcome}\n" in groups[0], groups[1]


@shows("Java 4.4", "group.protocol=consumer (KIP-848)", embedded="UnsupportedVersionException")
def test_java_new_group_protocol_works_only_on_kafka(any_log: Log, groups: tuple[str, str], outcome: str) -> None:
    assert f"\nnewer groups: {outcome}\n" in groups[0], groups[1]


@shows("Java 4.4", "share groups (KIP-932)", embedded="UnsupportedVersionException")
def test_java_share_groups_are_unsupported_on_the_embedded_log(
    any_log: Log, groups: tuple[str, str], outcome: str
) -> None:
    assert f"\nshare groups: {outcome}\n" in groups[0], groups[1]
