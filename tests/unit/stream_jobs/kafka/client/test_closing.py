"""Test that closing a log client leaks nothing, since a process may reconnect for months."""

import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest
from kafka.net.selector import NetworkSelector

from edgewater.protocol.topics import LOG_BATCHES, LOG_SHARDS
from stream_jobs.kafka.client import Assignor, GroupMembership, LogClient, LogProducer, MemberSettings, ensure_topics
from stream_jobs.kafka.client.health import ClusterClient
from stream_jobs.kafka.client.topic_reader import TopicReader
from tests.support.services.log_thread import LogThread, log_thread
from tests.support.wait import DEADLINE_S, until


@pytest.fixture(scope="module")
def log(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LogThread]:
    """A log server with Edgewater's topics."""
    with log_thread(tmp_path_factory.mktemp("log")) as found:
        ensure_topics(found.bootstrap_servers, 1)
        yield found


def reading(servers: str) -> LogClient:
    """Return a client that has read records, for which it opens a second connection."""
    client = LogClient(servers)
    with_record = LogProducer(servers)
    with_record.append_now(LOG_BATCHES, 0, None, b"value")
    with_record.close()
    assert [record.value for record in client.read(LOG_BATCHES, 0, 0, 1)] == [b"value"]
    return client


def looking(servers: str) -> ClusterClient:
    """Return the client that `status` and the console use. It connects on its first request."""
    client = ClusterClient(servers)
    assert client.list_nodes()
    return client


def joined(servers: str) -> GroupMembership:
    """Return a group member that has received its assignment."""
    settings = MemberSettings(
        connection=servers, client_id="m", group="g", topic=LOG_SHARDS, name="one", session_timeout_s=10
    )
    there = threading.Event()
    member = GroupMembership(
        settings, Assignor("all", bytes, lambda members: dict.fromkeys(members, b"all")), there.set
    )
    member.start()
    assert there.wait(DEADLINE_S)
    return member


@pytest.mark.parametrize(
    "connect",
    [
        LogProducer, reading, joined, looking,
        partial(TopicReader, topic=LOG_BATCHES, group="r", client_id="r", timeout_s=DEADLINE_S),
    ],
    ids=["producer", "client", "member", "health", "reader"],
)  # fmt: skip
def test_closed_client_leaves_no_thread_and_no_connection(log: LogThread, connect: Callable[[str], Any]) -> None:
    others, threads = set(log.connections.open), set(threading.enumerate())
    client = connect(log.bootstrap_servers)
    until(lambda: log.connections.open - others, what="its connection")
    client.close()
    until(lambda: log.connections.open <= others, what="its connections to end")
    until(lambda: set(threading.enumerate()) <= threads, what="its threads to end")


def test_client_that_is_closed_with_an_unsent_request_leaves_no_connection(log, monkeypatch):
    others = set(log.connections.open)
    reader = TopicReader(log.bootstrap_servers, LOG_BATCHES, "r", client_id="r", timeout_s=DEADLINE_S)
    reader.assign({0: reader.offset_range(0)[1]})
    is_unsent = threading.Event()

    def wait_as_if_the_socket_were_full(selector, *_args, **_kwargs):
        is_unsent.set()
        return selector.sleep(DEADLINE_S)

    monkeypatch.setattr(NetworkSelector, "wait_write", wait_as_if_the_socket_were_full)
    until(lambda: reader.read(0.01) or is_unsent.is_set(), what="a request")
    reader.close()

    until(lambda: log.connections.open <= others, what="its connections to end")
