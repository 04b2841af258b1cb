"""The send window, the reconnect policy and clone detection."""

import itertools
import random

import pytest

from edge_agent.uplink.clone_detection import CLONE_AFTER_S, CLONE_GONE_S
from edge_agent.uplink.reconnect import BACKOFF_MAX_S, EXCLUDED_S, ReconnectPolicy
from edge_agent.uplink.send_window import STALL_MAX_S, SendRequest, SendWindow, SendWindowSettings
from edgewater import limits
from edgewater.protocol.acknowledgements import Hello, SpooledEpoch, make_acknowledgement, make_visitor_nonce
from edgewater.protocol.load_balancing import Endpoint

E1, E2, E3 = 1 << 33, 2 << 33, 3 << 33


def uplink(unacked_bytes_max: int = 1000, stall_s: float = 2.0) -> SendWindow:
    """Return a send window whose nonces are 1, 2, 3 and so on."""
    numbers = itertools.count(1)
    settings = SendWindowSettings(unacked_bytes_max, stall_s)
    return SendWindow(settings, random.Random(7), lambda: next(numbers).to_bytes(8, "big"))


def answer(found: SendWindow, hello: Hello, *marks: tuple[int, int], now_s: float = 0.0) -> list[tuple[int, int]]:
    """Deliver a bridge's acknowledgements for the connection of `hello`."""
    return found.on_acknowledgement(make_acknowledgement(hello.nonce, marks, 0), now_s)


def send_all(found: SendWindow, size: int = 100, now_s: float = 0.0) -> list[tuple[int, int]]:
    """Send as much as the window allows, and return the (epoch, seq) of each message."""
    sent = []
    while (wanted := found.next_send_request()) is not None and (wanted.bytes_max >= size or wanted.alone):
        found.on_sent(wanted.epoch, wanted.seq, size, now_s)
        sent.append((wanted.epoch, wanted.seq))
    return sent


class TestHello:
    def test_hello_lists_each_epoch_with_its_first_unacknowledged_seq(self) -> None:
        found = uplink()
        found.add_earlier_session(E1, 1, acknowledged=4, last_seq=9)
        found.on_appended(E2, 1, 1)
        hello = found.on_connected(0.0)
        assert hello.epochs == (SpooledEpoch(E1, 5, True), SpooledEpoch(E2, 1, True))
        answer(found, hello, (E1, 4), (E2, 1))
        assert found.on_connected(1.0).epochs == (SpooledEpoch(E1, 5, True), SpooledEpoch(E2, 2, True))

    def test_drained_session_is_listed_in_a_hello_before_it_is_closed(self) -> None:
        """If the log was truncated, this lets the bridge record what was lost."""
        found = uplink()
        found.add_earlier_session(E1, 1, acknowledged=9, last_seq=9)
        hello = found.on_connected(0.0)
        assert hello.epochs == (SpooledEpoch(E1, 10, True),)
        answer(found, hello, (E1, 4))
        assert found.list_closable() == []
        assert found.check_stalls(60.0) is not None
        answer(found, hello, (E1, 9))
        assert found.list_closable() == [(E1, 9)]
        assert found.stall_at_s() is None

    def test_nonce_changes_with_each_connection_but_not_on_a_stall(self) -> None:
        found = uplink()
        first = found.on_connected(0.0)
        again = found.check_stalls(10.0)
        assert again is not None
        assert again.nonce == first.nonce
        assert found.on_connected(11.0).nonce != first.nonce

    def test_full_hello_lists_active_sessions_first_and_then_the_oldest(self) -> None:
        found = uplink()
        for number in range(1, 101):
            found.add_earlier_session(number << 33, 1, 0, 1)
        found.add_earlier_session(1 << 32, 1, 1, 1)
        found.on_appended(200 << 33, 1, 1)
        named = [held.epoch >> 33 for held in found.on_connected(0.0).epochs]
        assert named == [*range(1, limits.HELLO_EPOCHS_MAX), 200]


class TestSending:
    def test_nothing_is_sent_before_a_bridge_responds(self) -> None:
        found = uplink()
        found.on_appended(E1, 1, 1)
        assert found.next_send_request() is None
        found.on_connected(0.0)
        assert found.next_send_request() is None

    def test_sending_resumes_after_the_acknowledged_seq(self) -> None:
        found = uplink()
        found.add_earlier_session(E1, 1, acknowledged=0, last_seq=9)
        hello = found.on_connected(0.0)
        assert answer(found, hello, (E1, 6)) == [(E1, 6)]
        assert send_all(found) == [(E1, 7), (E1, 8), (E1, 9)]

    def test_new_session_is_sent_without_its_own_response(self) -> None:
        found = uplink()
        answer(found, found.on_connected(0.0))
        found.on_appended(E1, 1, 1)
        assert send_all(found) == [(E1, 1)]

    def test_session_that_was_sent_needs_a_response_after_a_reconnect(self) -> None:
        found = uplink()
        answer(found, found.on_connected(0.0))
        found.on_appended(E1, 1, 1)
        send_all(found)
        hello = found.on_connected(1.0)
        answer(found, hello)
        assert found.next_send_request() is None
        assert answer(found, hello, (E1, 1), now_s=1.0) == [(E1, 1)]
        found.on_appended(E1, 1, 2)
        assert send_all(found) == [(E1, 2)]

    def test_send_order_is_priority_then_epoch_then_seq(self) -> None:
        found = uplink(10_000)
        found.add_earlier_session(E1, 2, 0, 1)
        found.add_earlier_session(E3, 1, 0, 1)
        found.add_earlier_session(E2, 1, 0, 2)
        answer(found, found.on_connected(0.0), (E1, 0), (E2, 0), (E3, 0))
        assert send_all(found) == [(E2, 1), (E2, 2), (E3, 1), (E1, 1)]

    def test_window_limits_unacknowledged_bytes(self) -> None:
        found = uplink(1000)
        found.add_earlier_session(E1, 1, 0, 100)
        hello = found.on_connected(0.0)
        answer(found, hello, (E1, 0))
        assert len(send_all(found)) == 10
        assert found.unacked_bytes == 1000
        answer(found, hello, (E1, 3))
        assert [seq for _, seq in send_all(found)] == [11, 12, 13]

    def test_message_larger_than_the_window_is_sent_alone(self) -> None:
        found = uplink(1000)
        found.add_earlier_session(E1, 1, 0, 2)
        hello = found.on_connected(0.0)
        answer(found, hello, (E1, 0))
        assert found.next_send_request() == SendRequest(E1, 1, 1000, 4096, True)
        found.on_sent(E1, 1, 5000, 0.0)
        assert found.next_send_request() is None
        answer(found, hello, (E1, 1))
        wanted = found.next_send_request()
        assert wanted is not None
        assert (wanted.seq, wanted.alone) == (2, True)


class TestAcknowledgements:
    def test_invitation_triggers_an_immediate_hello_and_a_resend(self) -> None:
        found = uplink()
        found.on_appended(7, 0, 1)
        found.on_appended(7, 0, 2)
        answer(found, found.on_connected(0.0), (7, 0))
        assert send_all(found)
        for now_s in (3.0, 9.0, 20.0):
            found.check_stalls(now_s)
        due_s = found.stall_at_s()
        assert due_s is not None
        assert due_s > 25
        hello = found.on_invitation(21.0)
        assert hello is not None
        assert found.on_invitation(21.5) is None, "another bridge's, just after"
        due_s = found.stall_at_s()
        assert due_s is not None
        assert due_s < 24, "the back-off begins anew"
        answer(found, hello, (7, 1), now_s=21.6)
        read = found.next_send_request()
        assert read is not None
        assert (read.epoch, read.seq) == (7, 2)
        assert found.on_invitation(22.1) is not None

    def test_invitation_without_a_connection_is_ignored(self) -> None:
        assert uplink().on_invitation(0.0) is None

    def test_acknowledgement_with_another_nonce_is_ignored(self) -> None:
        found = uplink()
        found.add_earlier_session(E1, 1, 0, 5)
        found.on_connected(0.0)
        assert found.on_acknowledgement(make_acknowledgement(b"\xff" * 8, ((E1, 5),), 0), 0.0) == []
        assert found.next_send_request() is None

    def test_lower_acknowledged_seq_does_not_rewind_the_position(self) -> None:
        found = uplink()
        found.add_earlier_session(E1, 1, acknowledged=4, last_seq=5)
        hello = found.on_connected(0.0)
        assert answer(found, hello, (E1, 2)) == []
        assert send_all(found) == [(E1, 5)]

    def test_acknowledged_seq_above_the_last_of_an_active_session_counts_as_the_last(self) -> None:
        """This happens to a machine that went back to a snapshot with its memory."""
        found = uplink()
        found.on_appended(E1, 1, 5)
        assert answer(found, found.on_connected(0.0), (E1, 50)) == [(E1, 5)]

    def test_acknowledgement_for_an_unknown_epoch_is_ignored(self) -> None:
        found = uplink()
        assert answer(found, found.on_connected(0.0), (E3, 7)) == []

    def test_acknowledgement_after_a_disconnect_is_ignored(self) -> None:
        found = uplink()
        found.add_earlier_session(E1, 1, 0, 5)
        hello = found.on_connected(0.0)
        found.on_disconnected()
        assert answer(found, hello, (E1, 5)) == []


class TestStalls:
    def test_unanswered_hello_is_repeated_with_backoff(self) -> None:
        found = uplink(stall_s=2.0)
        found.on_connected(0.0)
        now_s, pauses = 0.0, []
        for _ in range(8):
            at_s = found.stall_at_s()
            assert at_s is not None
            assert found.check_stalls(at_s - 0.001) is None
            assert found.check_stalls(at_s) is not None
            pauses.append(at_s - now_s)
            now_s = at_s
        for pause, wanted in zip(pauses, [2, 4, 8, 16, 30, 30, 30, 30], strict=True):
            assert 0.8 * wanted <= pause <= 1.2 * min(wanted, STALL_MAX_S)

    def test_stall_resends_everything_above_the_acknowledged_seq(self) -> None:
        found = uplink(stall_s=2.0)
        found.add_earlier_session(E1, 1, 0, 3)
        hello = found.on_connected(0.0)
        answer(found, hello, (E1, 0))
        assert len(send_all(found)) == 3
        answer(found, hello, (E1, 1), now_s=1.0)
        assert found.check_stalls(2.0) is None
        assert found.check_stalls(3.5) is not None
        assert found.next_send_request() is None
        answer(found, hello, (E1, 1), now_s=3.6)
        assert send_all(found) == [(E1, 2), (E1, 3)]
        assert found.unacked_bytes == 200

    def test_repeated_acknowledgement_does_not_reset_the_stall_timer(self) -> None:
        found = uplink(stall_s=2.0)
        found.add_earlier_session(E1, 1, 0, 3)
        hello = found.on_connected(0.0)
        answer(found, hello, (E1, 0))
        send_all(found)
        for tenth in range(1, 25):
            answer(found, hello, (E1, 0), now_s=tenth / 10)
        assert found.check_stalls(2.5) is not None

    def test_stalled_session_backs_off_without_blocking_the_others(self) -> None:
        found = uplink(10_000, stall_s=2.0)
        found.add_earlier_session(E1, 1, 0, 1)
        hello = found.on_connected(0.0)
        answer(found, hello, (E1, 0))
        send_all(found)
        hellos = 0
        for second in range(1, 121):
            found.on_appended(E2, 1, second)
            send_all(found, now_s=float(second))
            hellos += found.check_stalls(float(second)) is not None
            answer(found, hello, (E1, 0), (E2, second), now_s=float(second))
            assert found.next_send_request() is None or found.next_send_request().epoch == E1  # type: ignore[union-attr]
            send_all(found, now_s=float(second))
        assert 4 <= hellos <= 10

    def test_no_stall_timer_runs_when_everything_is_acknowledged(self) -> None:
        found = uplink()
        hello = found.on_connected(0.0)
        answer(found, hello)
        found.on_appended(E1, 1, 1)
        send_all(found)
        assert found.stall_at_s() is not None
        answer(found, hello, (E1, 1))
        assert found.stall_at_s() is None
        assert found.check_stalls(1e9) is None

    def test_epochs_that_did_not_fit_a_hello_are_listed_later(self) -> None:
        found = uplink(1 << 20)
        numbers = range(1, 101)
        for number in numbers:
            found.add_earlier_session(number << 33, 1, 0, 1)
        hello: Hello | None = found.on_connected(0.0)
        now_s = 0.0
        drained: set[int] = set()
        while len(drained) < 100:
            assert now_s < 60
            if hello is not None:
                for held in hello.epochs:
                    answer(found, hello, (held.epoch, 0), now_s=now_s)
                for epoch, seq in send_all(found, now_s=now_s):
                    answer(found, hello, (epoch, seq), now_s=now_s)
            for epoch, _ in found.list_closable():
                drained.add(epoch)
                found.remove_session(epoch)
            now_s += 1.0
            hello = found.check_stalls(now_s) or None
        assert found.list_closable() == []


class TestClose:
    def test_only_drained_inactive_sessions_are_closable(self) -> None:
        found = uplink()
        found.add_earlier_session(E1, 1, 0, 2)
        found.on_appended(E2, 1, 1)
        hello = found.on_connected(0.0)
        answer(found, hello, (E1, 1), (E2, 1))
        assert found.list_closable() == []
        answer(found, hello, (E1, 2), (E2, 1))
        assert found.list_closable() == [(E1, 2)]
        found.remove_session(E1)
        assert found.list_closable() == []

    def test_close_waits_for_older_sessions_that_have_nothing_in_the_log(self) -> None:
        """Low-priority rows may wait a month behind a later session, whose close must not expire them."""
        found = uplink()
        found.add_earlier_session(E1, 2, 0, 2)
        found.add_earlier_session(E2, 0, 0, 1)
        hello = found.on_connected(0.0)
        answer(found, hello, (E1, 0), (E2, 1))
        assert found.list_closable() == []
        answer(found, hello, (E1, 1))
        assert found.list_closable() == [(E2, 1)]

    def test_nothing_is_closable_before_a_bridge_responds(self) -> None:
        """A close record that no bridge receives would be lost."""
        found = uplink()
        found.add_earlier_session(E1, 1, 2, 2)
        found.on_connected(0.0)
        assert found.list_closable() == []

    def test_removing_a_session_releases_its_bytes_in_flight(self) -> None:
        found = uplink()
        found.add_earlier_session(E1, 1, 0, 3)
        answer(found, found.on_connected(0.0), (E1, 0))
        send_all(found)
        found.remove_session(E1)
        assert found.unacked_bytes == 0


class TestReconnect:
    def test_reconnect_backoff_grows_with_full_jitter(self) -> None:
        found = ReconnectPolicy([Endpoint("a")], "round-robin", random.Random(1))

        def pauses() -> list[float]:
            """The pauses after 9 failures in a row."""
            found.record_success("a", 0.0)
            found_pauses = []
            for _ in range(9):
                found.record_failure("a", 0.0)
                found_pauses.append(found.next_at_s)
            return found_pauses

        for failures, spread in enumerate(zip(*(pauses() for _ in range(200)), strict=True)):
            longest_s = min(BACKOFF_MAX_S, 0.4 * 2**failures)
            assert max(spread) <= longest_s
            assert min(spread) < longest_s / 4 < longest_s * 3 / 4 < max(spread)

    def test_failed_broker_is_excluded_until_its_cool_down_ends_or_all_have_failed(self) -> None:
        found = ReconnectPolicy([Endpoint("a"), Endpoint("b")], "round-robin", random.Random(1))
        first = found.choose(0.0)
        found.record_failure(first, 0.0)
        assert {found.choose(1.0) for _ in range(4)} == {"a", "b"} - {first}
        found.record_failure("b" if first == "a" else "a", 1.0)
        assert {found.choose(2.0) for _ in range(4)} == {"a", "b"}
        assert found.choose(EXCLUDED_S + 0.5) == first

    def test_success_resets_the_backoff(self) -> None:
        found = ReconnectPolicy([Endpoint("a")], "random", random.Random(1))
        for _ in range(10):
            found.record_failure("a", 0.0)
        found.record_success("a", 0.0)
        found.record_failure("a", 100.0)
        assert found.next_at_s <= 100.4

    def test_failbacks_are_spread_over_the_configured_time(self) -> None:
        moments = []
        for number in range(200):
            found = ReconnectPolicy([Endpoint("a"), Endpoint("b")], "random", random.Random(number), return_s=100.0)
            found.record_failure("a", 0.0)
            found.record_success("b", 10.0)
            assert found.pop_due_failback(10.0) == ""
            moments.append(next(at for at in range(10, 200) if found.pop_due_failback(float(at)) == "a"))
            assert found.pop_due_failback(500.0) == "", "once for each time that is due"
            found.on_failback_failed(500.0)
            assert found.pop_due_failback(600.0) == "a"
        assert 34 <= min(moments) < 45
        assert 100 < max(moments) <= 111

    def test_failback_ends_when_a_bridge_responds_and_backs_off_otherwise(self) -> None:
        found = ReconnectPolicy([Endpoint("a"), Endpoint("b")], "random", random.Random(1), return_s=100.0)
        found.record_failure("a", 0.0)
        for waits_s in (100.0, 200.0, 400.0):
            found.record_success("b", 0.0)
            assert found.pop_due_failback(waits_s / 4 - 1) == ""
            assert found.pop_due_failback(waits_s) == "a"
            found.on_failback_connected()
            found.record_failure("a", 0.0)
        found.record_success("b", 0.0)
        found.on_failback_connected()
        found.record_success("a", 0.0)
        assert found.pop_due_failback(1e9) == ""

    def test_failback_is_disabled_when_broker_failback_s_is_zero(self) -> None:
        found = ReconnectPolicy([Endpoint("a"), Endpoint("b")], "random", random.Random(1), return_s=0.0)
        found.record_failure("a", 0.0)
        found.record_success("b", 0.0)
        assert found.pop_due_failback(1e9) == ""

    @pytest.mark.parametrize("strategy", ["random", "round-robin", "weighted"])
    def test_every_strategy_eventually_chooses_every_broker(self, strategy: str) -> None:
        found = ReconnectPolicy([Endpoint("a", 3.0), Endpoint("b"), Endpoint("c")], strategy, random.Random(1))
        assert {found.choose(0.0) for _ in range(100)} == {"a", "b", "c"}


class TestCopies:
    def test_earlier_session_is_closed_at_the_logs_seq_if_that_is_ahead_of_the_spool(self) -> None:
        found = uplink()
        found.add_earlier_session(E1, 1, 0, 5)
        hello = found.on_connected(0.0)
        answer(found, hello, (E1, 6))
        assert found.list_closable() == [(E1, 6)]
        assert found.clone_detector.problem(0.0) == ""

    def test_rollback_is_detected_when_the_log_has_more_than_was_sent(self) -> None:
        found = uplink()
        found.on_appended(E1, 1, 1)
        found.on_appended(E1, 1, 2)
        hello = found.on_connected(0.0)
        answer(found, hello, (E1, 0))
        assert len(send_all(found)) == 2
        answer(found, hello, (E1, 2))
        assert (found.rollback_detected, found.clone_detector.problem(0.0)) == (False, "")
        found.on_appended(E1, 1, 3)
        answer(found, hello, (E1, 3))
        assert found.rollback_detected
        assert "this agent has sent 2: a copy of its spool" in found.clone_detector.problem(0.0)

    def test_clone_is_reported_while_its_acknowledgements_keep_arriving(self) -> None:
        found = uplink()
        found.on_connected(0.0)
        stranger = make_acknowledgement(b"stranger", [], 0)
        found.on_acknowledgement(stranger, 1.0)
        assert found.clone_detector.problem(1.0) == ""
        found.on_acknowledgement(stranger, 1.0 + CLONE_AFTER_S)
        assert "a clone?" in found.clone_detector.problem(5.0)
        assert found.clone_detector.problem(5.0 + CLONE_GONE_S) == ""

    def test_file_import_for_the_device_is_not_reported_as_a_clone(self) -> None:
        found = uplink()
        found.on_connected(0.0)
        imported = make_acknowledgement(make_visitor_nonce(), [], 0)
        for now_s in (1.0, 20.0):
            found.on_acknowledgement(imported, now_s)
        assert found.clone_detector.problem(20.0) == ""

    def test_own_earlier_connection_is_not_reported_as_a_clone(self) -> None:
        found = uplink()
        first = found.on_connected(0.0)
        found.on_connected(1.0)
        for now_s in (2.0, 20.0):
            answer(found, first, now_s=now_s)
        assert found.clone_detector.problem(20.0) == ""
