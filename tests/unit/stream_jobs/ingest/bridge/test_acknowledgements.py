"""Test which acknowledgements are sent to which device, and when."""

from edgewater import limits
from edgewater.protocol.acknowledgements import Acknowledgement
from stream_jobs.ingest.bridge.acknowledgements import AcknowledgementQueue


class _Sent(list[tuple[str, Acknowledgement]]):
    room = 1_000

    def __call__(self, device: str, _source: int, acknowledgements: Acknowledgement) -> bool:
        if len(self) >= self.room:
            return False
        self.append((device, acknowledgements))
        return True


def _flush(answers: AcknowledgementQueue, sent: _Sent) -> int:
    return answers.flush(lambda device, epoch: epoch * 10, 5, sent)


def test_nothing_is_sent_before_a_hello() -> None:
    answers, sent = AcknowledgementQueue(10, 0.5), _Sent()
    answers.schedule("a", 1)
    answers.schedule_repeat("a", 1, 0.0)
    assert _flush(answers, sent) == 0
    assert not sent


def test_flush_sends_one_message_per_device_with_the_latest_nonce() -> None:
    answers, sent = AcknowledgementQueue(10, 0.5), _Sent()
    answers.record_hello("a", b"1" * 8)
    for epoch in (1, 2, 1):
        answers.schedule("a", epoch)
    answers.record_hello("a", b"2" * 8)
    assert _flush(answers, sent) == 1
    assert sent[0][1].nonce == b"2" * 8
    assert sent[0][1].acknowledgements == ((1, 10), (2, 20))
    assert _flush(answers, sent) == 0


def test_repeats_are_rate_limited_per_device() -> None:
    answers, sent = AcknowledgementQueue(10, 0.5), _Sent()
    answers.record_hello("a", b"1" * 8)
    for now_s in (0.0, 0.1, 0.4, 0.5):
        answers.schedule_repeat("a", 1, now_s)
        _flush(answers, sent)
    assert len(sent) == 2


def test_unsent_acknowledgements_stay_pending_for_the_next_flush() -> None:
    answers, sent = AcknowledgementQueue(10, 0.5), _Sent()
    for device in ("a", "b"):
        answers.record_hello(device, b"1" * 8)
        answers.schedule(device, 1)
    sent.room = 1
    assert _flush(answers, sent) == 1
    sent.room = 2
    assert _flush(answers, sent) == 1
    assert {device for device, _ in sent} == {"a", "b"}


def test_sessions_beyond_the_message_limit_follow_in_the_next_flush() -> None:
    answers, sent = AcknowledgementQueue(10, 0.5), _Sent()
    answers.record_hello("a", b"1" * 8)
    for epoch in range(limits.HELLO_EPOCHS_MAX + 3):
        answers.schedule("a", epoch)
    _flush(answers, sent)
    _flush(answers, sent)
    assert [len(acknowledgements.acknowledgements) for _, acknowledgements in sent] == [limits.HELLO_EPOCHS_MAX, 3]


def test_device_with_the_oldest_hello_is_evicted() -> None:
    answers, sent = AcknowledgementQueue(2, 0.5), _Sent()
    for device in ("a", "b", "a", "c"):
        answers.record_hello(device, b"1" * 8)
        answers.schedule(device, 1)
    assert answers.device_count == 2
    _flush(answers, sent)
    assert {device for device, _ in sent} == {"a", "c"}


def test_session_without_an_acknowledged_seq_is_left_out() -> None:
    answers, sent = AcknowledgementQueue(2, 0.5), _Sent()
    answers.record_hello("a", b"1" * 8)
    answers.schedule("a", 1)
    assert answers.flush(lambda device, epoch: None, 5, sent) == 0
    assert answers.pending_count == 0
