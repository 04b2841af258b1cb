"""Test when MQTT messages are acknowledged, and which redeliveries are recognized."""

from __future__ import annotations

from stream_jobs.mappings.mqtt_source.pubacks import PubackQueue
from stream_jobs.mappings.writing.mapped_batch import PendingMessage


def arrive(
    session: PubackQueue, packet_id: int, payload: bytes = b"x", duplicate: bool = False
) -> PendingMessage | None:
    """Register a QoS 1 message on topic `t`."""
    return session.on_message(packet_id, 1, duplicate, "t", payload)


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


def test_qos_0_message_is_not_tracked() -> None:
    session = PubackQueue()
    found = session.on_message(0, 0, False, "t", b"x")
    assert found is not None
    found.left = 0
    assert (list(session.take_ready()), len(session)) == ([], 0)
