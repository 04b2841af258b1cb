"""Test when MQTT messages are acknowledged, and which redeliveries are recognized."""

from stream_jobs.ingest.mappings.mqtt_source.pubacks import PubackQueue
from stream_jobs.ingest.mappings.writing.mapped_batch import PendingMessage
from stream_jobs.ingest.mqtt_client.packets import PublishRun


def arrive(
    session: PubackQueue, packet_id: int, payload: bytes = b"x", duplicate: bool = False
) -> PendingMessage | None:
    """Register a QoS 1 message on topic `t`."""
    return session.on_run(PublishRun(["t"], [payload], [packet_id], [b""], duplicate))


def taken(session: PubackQueue, packet_id: int, payload: bytes = b"x") -> PendingMessage:
    """Register a message that must be new, and return it."""
    found = arrive(session, packet_id, payload)
    assert found is not None
    return found


def test_messages_are_acknowledged_in_order_of_arrival() -> None:
    session = PubackQueue()
    first, second, third = (taken(session, number) for number in (5, 6, 7))
    second.left = 0
    assert list(session.take_ready()) == []
    first.left = 0
    assert list(session.take_ready()) == [5, 6]
    third.left = 0
    assert list(session.take_ready()) == [7]
    assert len(session) == 0


def test_redelivered_message_is_recognized_and_acknowledged_when_durable() -> None:
    session = PubackQueue()
    first, second = taken(session, 5, b"a"), taken(session, 6, b"b")
    first.left = 0
    session.on_connect(True)
    assert list(session.take_ready()) == []
    assert arrive(session, 5, b"a", duplicate=True) is None
    assert arrive(session, 6, b"b", duplicate=True) is None
    assert list(session.take_ready()) == [5]
    second.left = 0
    assert list(session.take_ready()) == [6]


def test_different_message_with_the_same_packet_id_is_new() -> None:
    session = PubackQueue()
    taken(session, 5, b"a")
    session.on_connect(True)
    assert arrive(session, 5, b"b", duplicate=True) is not None
    session.on_connect(True)
    assert arrive(session, 5, b"b") is not None
    session.on_connect(False)
    assert arrive(session, 5, b"b", duplicate=True) is not None


def test_messages_of_a_run_are_recognized_one_by_one_and_wait_for_the_whole_run() -> None:
    session = PubackQueue()
    run = session.on_run(PublishRun(["t"] * 4, [b"a", b"b", b"c", b"d"], [5, 0, 6, 7], [b""] * 4))
    assert run is not None
    assert len(session) == 3

    session.on_connect(True)
    assert arrive(session, 5, b"a", duplicate=True) is None
    assert arrive(session, 6, b"c", duplicate=True) is None
    other = arrive(session, 7, b"other", duplicate=True)
    assert other is not None
    assert session.take_ready() == []

    run.left = other.left = 0
    assert (session.take_ready(), len(session)) == ([5, 6, 7], 0)


def test_qos_0_message_is_not_tracked() -> None:
    session = PubackQueue()
    found = arrive(session, 0)
    assert found is not None
    found.left = 0
    assert (list(session.take_ready()), len(session)) == ([], 0)
