"""The sender, driven one iteration at a time, and the agent's settings."""

import importlib.metadata
import random
import sqlite3
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from edge_agent.agent import Agent
from edge_agent.connection_factory import AgentConnectionFactory
from edge_agent.function_sources import resolve_sources
from edge_agent.functions.supervision.process_handle import FunctionSource
from edge_agent.settings import (
    AgentSettings,
    default_device_name,
    parse_priorities,
    resolve_device_name,
    validate_agent_settings,
)
from edge_agent.spool.recent_file import RecentFile
from edge_agent.spool.spool import NewBatch, SpoolSettings
from edge_agent.uplink.broker_failover import BRIDGE_RESPONSE_TIMEOUT_S
from edge_agent.uplink.mqtt_connection import (
    Connected,
    Disconnected,
    MessageReceived,
    SendQueueReady,
    SubscriptionResult,
)
from edge_agent.uplink.reconnect import FAILBACK_S
from edge_agent.uplink.send_queue import SendQueue
from edge_agent.uplink.sender import INBOX_MAX
from edge_agent.uplink.spool_writer import SubmittedBatch
from edgewater.errors import SettingsError, StopError
from edgewater.limits import EPOCH_IDLE_S
from edgewater.protocol import acknowledgements
from edgewater.protocol.columns import bytes_column
from edgewater.protocol.health_reports import decode_report
from edgewater.protocol.names import epoch_created_s
from edgewater.protocol.wire import encode_columns, parse_message_header
from edgewater.settings.loading import load_settings
from tests.support.data.spooled import batch
from tests.support.fakes.fake_connection import FakeConnection
from tests.support.fakes.identities import TestedAuthority
from tests.support.fakes.sender_bench import Bench
from tests.support.wait import DEADLINE_S, until

DAY_S = 86_400.0


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    """A sender whose spool does not compress."""
    found = Bench(tmp_path, SpoolSettings(compress=False))
    yield found
    found.spool.close()


class TestSender:
    def test_batch_is_acknowledged_only_after_its_commit(self, bench: Bench) -> None:
        bench.sender.run_once([SubmittedBatch("a", batch()), SubmittedBatch("b", batch())])
        assert bench.answers == [("a", ""), ("b", "")]
        with sqlite3.connect(bench.spool._file.path) as reader:
            assert reader.execute("SELECT count(*) FROM messages").fetchone() == (2,)
        reader.close()

    def test_invalid_batch_is_rejected_with_its_reason_and_does_not_block_others(self, bench: Bench) -> None:
        bench.sender.run_once([SubmittedBatch("bad", batch(priority=9)), SubmittedBatch("good", batch())])
        answers = dict(bench.answers)
        assert "priority 9" in answers["bad"]
        assert answers["good"] == ""

    def test_batches_wait_on_a_full_disk_and_are_then_accepted_in_order(self, bench: Bench) -> None:
        bench.sender.run_once([SubmittedBatch(0, batch())])
        (pages,) = bench.spool._execute("PRAGMA page_count").fetchone()
        bench.spool._execute(f"PRAGMA max_page_count = {pages}")
        bench.sender.run_once([SubmittedBatch(1, batch(pad=100_000))])
        bench.sender.run_once([SubmittedBatch(2, batch(pad=100_000))])
        assert bench.answers == [(0, "")]
        assert "free space" in bench.sender.status.last_error
        bench.spool._execute("PRAGMA max_page_count = 1000000")
        bench.clock.advance(1.0)
        bench.sender.run_once([])
        assert bench.answers == [(0, ""), (1, ""), (2, "")]

    def test_full_spool_keeps_a_functions_batches_in_order(self, tmp_path: Path) -> None:
        bench = Bench(tmp_path, SpoolSettings(compress=False, bytes_max=4000))
        bench.sender.run_once([SubmittedBatch(0, batch(0.0, pad=2500))])
        bench.sender.run_once([SubmittedBatch(1, batch(1.0, pad=2500)), SubmittedBatch(2, batch(2.0))])
        bench.clock.advance(1)
        bench.sender.run_once([SubmittedBatch(3, batch(3.0))])
        (epoch,) = bench.spool.list_sessions()
        bench.spool.trim(epoch.epoch, 1)
        bench.clock.advance(1)
        bench.sender.run_once([])
        assert [token for token, _ in bench.answers] == [0, 1, 2, 3]
        bench.spool.close()

    def test_full_spool_warns_once_while_small_batches_still_fit(
        self, tmp_path: Path, caplog: pytest.LogCaptureFixture
    ) -> None:
        bench = Bench(tmp_path, SpoolSettings(compress=False, bytes_max=40_000))
        bench.sender.run_once([SubmittedBatch(number, batch(pad=25_000)) for number in range(2)])
        for _ in range(10):
            bench.clock.advance(1)
            bench.sender.run_once([SubmittedBatch("small", replace(batch(), function="other"))])
        assert (len(bench.answers), caplog.text.count("has no room")) == (11, 1)
        for _ in range(3):
            bench.clock.advance(60)
            bench.sender.run_once([])
        assert caplog.text.count("function tank waits: the spool has no room") == 1
        bench.spool.close()

    def test_old_connection_keeps_sending_until_the_new_certificate_is_accepted(self, bench: Bench) -> None:
        old = bench.complete_handshake()
        bench.sender.request_reconnect()
        bench.sender.run_once([SubmittedBatch(0, batch())])
        new = bench.connections[-1]
        assert (new is not old, old.open, bench.batches()) == (True, True, 1)
        bench.sender.run_once([Connected(new), Disconnected(old, "left")])
        assert (old.open, new.open, bench.sender.status.connected_url) == (False, True, new.url)
        (epoch,) = bench.spool.list_sessions()
        answer = acknowledgements.encode(acknowledgements.make_acknowledgement(b"noncenon", ((epoch.epoch, 0),), 0))
        bench.sender.run_once([MessageReceived(new, answer)])
        assert bench.batches() == 2, "sent again: nobody has said that it is durable"

    def test_rejected_new_certificate_keeps_the_old_connection_and_is_retried(self, bench: Bench) -> None:
        old = bench.complete_handshake()
        bench.sender.request_reconnect()
        bench.sender.run_once([])
        bench.sender.run_once([Disconnected(bench.connections[-1], "unknown ca")])
        assert old.open
        assert "rejects the new certificate: unknown ca" in bench.sender.status.last_error
        bench.sender.run_once([])
        assert len(bench.connections) == 2
        bench.clock.advance(31)
        bench.sender.run_once([])
        bench.sender.run_once([Connected(bench.connections[-1])])
        assert (len(bench.connections), old.open, bench.sender.status.last_error) == (3, False, "")

    def test_batches_are_sent_only_after_a_bridge_responds(self, bench: Bench) -> None:
        bench.sender.run_once([SubmittedBatch(0, batch())])
        assert bench.batches() == 0
        bench.complete_handshake()
        assert bench.batches() == 1
        bench.sender.run_once([SubmittedBatch(1, batch())])
        assert bench.batches() == 2
        assert bench.sender.status.rows_sent == 2

    def test_resent_message_is_not_counted_as_new_rows(self, bench: Bench) -> None:
        connection = bench.complete_handshake()
        bench.sender.run_once([SubmittedBatch(0, batch())])
        bench.sender.run_once([Disconnected(connection, "cut")])
        bench.clock.advance(60)
        connection = bench.complete_handshake()
        hello = acknowledgements.decode_hello(bench.published[-1][1])
        marks = tuple((held.epoch, 0) for held in hello.epochs)
        answer = acknowledgements.encode(acknowledgements.make_acknowledgement(b"noncenon", marks, 0))
        bench.sender.run_once([MessageReceived(connection, answer)])
        assert bench.batches() == 2
        assert (bench.sender.status.rows_sent, bench.sender.status.messages_resent) == (1, 1)

    def test_events_from_an_earlier_connection_are_ignored(self, bench: Bench) -> None:
        first = bench.complete_handshake()
        bench.sender.run_once([Disconnected(first, "cut")])
        bench.clock.advance(60)
        bench.complete_handshake()
        bench.sender.run_once([Disconnected(first, "again"), Connected(first)])
        assert bench.sender.status.connected_url == "mqtt://user:secret@a"
        assert len(bench.connections) == 2

    def test_each_problem_is_cleared_when_its_own_cause_is_resolved(self, bench: Bench) -> None:
        connection = bench.complete_handshake()
        assert bench.sender.status.last_error == ""
        bench.sender.run_once([SubmittedBatch(0, batch())])
        (pages,) = bench.spool._execute("PRAGMA page_count").fetchone()
        bench.spool._execute(f"PRAGMA max_page_count = {pages}")
        bench.sender.run_once([SubmittedBatch(1, batch(pad=100_000))])
        assert "free space" in bench.sender.status.last_error
        bench.sender.run_once([Disconnected(connection, "cut")])
        assert "cut" in bench.sender.status.last_error
        bench.clock.advance(60)
        connection = bench.complete_handshake()
        assert "free space" in bench.sender.status.last_error
        bench.spool._execute("PRAGMA max_page_count = 1000000")
        bench.clock.advance(1)
        bench.sender.run_once([])
        assert bench.sender.status.last_error == ""
        bench.sender.run_once([MessageReceived(connection, b"nonsense")])
        assert "a bridge's answer" in bench.sender.status.last_error
        bench.sender.run_once(
            [
                MessageReceived(
                    connection, acknowledgements.encode(acknowledgements.make_acknowledgement(b"noncenon", (), 0))
                )
            ]
        )
        assert bench.sender.status.last_error == ""

    def test_health_reports_are_sent_on_connect_periodically_and_on_change(self, bench: Bench) -> None:
        bench.sender.run_once([SubmittedBatch(0, batch(rows=3))])
        assert bench.reports == []
        bench.complete_handshake()
        (first,) = bench.reports
        assert (first.backlog_batches, first.problem, first.time_us) == (1, "", bench.clock.time_us())
        assert first.backlog_bytes == bench.spool.bytes > 0
        for _ in range(99):
            bench.clock.advance(0.1)
            bench.sender.run_once([])
        assert len(bench.reports) == 1
        bench.clock.advance(0.2)
        bench.sender.run_once([])
        assert len(bench.reports) == 2
        bench.sender.health_reporter.other_problem = "function tank: no sensor"
        bench.sender.run_once([])
        bench.clock.advance(1.1)
        bench.sender.run_once([])
        assert bench.reports[2].problem == "function tank: no sensor"
        for number in range(100):
            bench.sender.health_reporter.other_problem = f"function tank: {number}" + "x" * 1000
            bench.clock.advance(0.1)
            bench.sender.run_once([])
        assert 10 <= len(bench.reports) <= 14

    def test_topics_are_subscribed_once_per_connection_and_denials_are_forwarded(self, bench: Bench) -> None:
        bench.sender.set_topic_filters(("a/+",))
        connection = bench.complete_handshake()
        bench.sender.set_topic_filters(("a/+", "b"))
        for _ in range(3):
            bench.sender.run_once([])
        assert connection.subscribed_filters == ["a/+", "b"]
        bench.sender.run_once(
            [SubscriptionResult(connection, 1, "Not authorized"), SubscriptionResult(connection, 2, "")]
        )
        assert bench.subscriptions == [("a/+", "Not authorized"), ("b", "")]
        bench.sender.run_once([Disconnected(connection, "cut")])
        bench.clock.advance(60)
        assert bench.complete_handshake().subscribed_filters == ["a/+", "b"]

    def test_undecodable_acknowledgement_is_reported_and_ignored(self, bench: Bench) -> None:
        connection = bench.complete_handshake()
        bench.sender.run_once([MessageReceived(connection, b"nonsense")])
        assert "a bridge's answer" in bench.sender.status.last_error

    def test_full_inbox_drops_only_send_queue_hints(self, bench: Bench) -> None:
        connection = bench.complete_handshake()
        for _ in range(INBOX_MAX + 10):
            bench.sender.deliver(SendQueueReady(connection))
        answer = MessageReceived(connection, b"")
        network = threading.Thread(target=bench.sender.deliver, args=(answer,))
        network.start()
        taken: list[object] = []
        until(lambda: taken.extend(bench.sender._receive_items()) or answer in taken, what="the acknowledgement")
        network.join(DEADLINE_S)
        assert len(taken) == INBOX_MAX + 1

    def test_idle_requires_all_submitted_batches_to_be_spooled_and_acknowledged(self, bench: Bench) -> None:
        connection = bench.complete_handshake()
        assert bench.sender.idle
        bench.sender.submit(SubmittedBatch(0, batch()))
        assert not bench.sender.idle
        bench.sender.run_once(bench.sender._receive_items())
        assert not bench.sender.idle
        (epoch,) = bench.spool.list_sessions()
        answer = acknowledgements.encode(acknowledgements.make_acknowledgement(b"noncenon", ((epoch.epoch, 1),), 0))
        bench.sender.run_once([MessageReceived(connection, answer)])
        bench.clock.advance(1)
        bench.sender.run_once([])
        assert bench.sender.idle

    def test_corrupt_spool_stops_the_thread_with_a_stop_error(self, bench: Bench) -> None:
        bench.sender.start()
        bench.spool._execute("DROP TABLE messages")
        bench.sender.submit(SubmittedBatch(0, batch()))
        bench.sender._thread.join(DEADLINE_S)
        assert isinstance(bench.sender.failure, StopError)


@pytest.mark.parametrize("closes", [True, False])
def test_close_record_is_sent_only_if_closes_is_set(tmp_path: Path, closes: bool) -> None:
    """A close from another sender with the device's name could expire batches that the device still holds."""
    before = Bench(tmp_path, SpoolSettings())
    before.sender.run_once([SubmittedBatch(0, batch())])
    before.spool.close()
    bench = Bench(tmp_path, SpoolSettings(), closes=closes)
    (epoch,) = bench.spool.list_sessions()
    bench.acknowledge(bench.complete_handshake(), (epoch.epoch, 1))
    assert bench.closes() == [epoch.epoch] * closes
    assert bench.spool.list_sessions() == []
    bench.spool.close()


@pytest.mark.parametrize("from_file", [True, False])
def test_hello_gap_record_and_close_say_whether_they_are_from_a_file(tmp_path: Path, from_file: bool) -> None:
    before = Bench(tmp_path, SpoolSettings(from_file=from_file))
    before.sender.run_once([SubmittedBatch(0, batch())])
    before.spool._execute("UPDATE messages SET message = zeroblob(40)")
    before.spool.close()

    bench = Bench(tmp_path, SpoolSettings(from_file=from_file))
    (session,) = bench.spool.list_sessions()
    connection = bench.complete_handshake()
    for acknowledged in (0, 1):
        bench.acknowledge(connection, (session.epoch, acknowledged))
    bench.spool.close()

    hello, gap, close = (payload for _, payload in bench.published)
    marked = [*acknowledgements.decode_hello(hello).epochs, parse_message_header(gap), parse_message_header(close)]
    assert [item.from_file for item in marked] == [from_file] * 3


class TestNewEpochs:
    """A session whose epoch has a wrong time is ended, because deduplication might take it for an old copy's."""

    def test_unsent_misdated_session_is_renumbered_when_the_clock_is_set(self, bench: Bench) -> None:
        bench.sender.run_once([SubmittedBatch(0, batch(1.0))])
        (wrong,) = bench.spool.list_sessions()
        bench.clock.jump(40 * DAY_S)
        bench.sender.run_once([])
        (epoch,) = bench.spool.list_sessions()
        assert epoch_created_s(epoch.epoch) == bench.clock.time_us() // 1_000_000 > epoch_created_s(wrong.epoch)
        bench.complete_handshake()
        bench.sender.run_once([SubmittedBatch(1, batch(2.0))])
        sent = [parse_message_header(payload) for topic, payload in bench.published if "/batch/" in topic]
        assert [(header.epoch, header.seq_first) for header in sent] == [(epoch.epoch, 1), (epoch.epoch, 2)]

    def test_misdated_session_that_was_sent_is_ended_and_closed(self, bench: Bench) -> None:
        connection = bench.complete_handshake()
        bench.sender.run_once([SubmittedBatch(0, batch(1.0))])
        (wrong,) = bench.spool.list_sessions()
        bench.clock.jump(40 * DAY_S)
        bench.sender.run_once([SubmittedBatch(1, batch(2.0))])
        assert [(epoch.last_seq, epoch.own) for epoch in bench.spool.list_sessions()] == [(1, False), (1, True)]
        bench.acknowledge(connection, *((epoch.epoch, 1) for epoch in bench.spool.list_sessions()))
        assert bench.closes() == [wrong.epoch]

    def test_session_that_is_idle_for_days_is_ended(self, bench: Bench) -> None:
        """A copy of the spool may have closed it, after which deduplication forgets it."""
        connection = bench.complete_handshake()
        bench.sender.run_once([SubmittedBatch(0, batch(1.0))])
        bench.sender.run_once([])
        (idle,) = bench.spool.list_sessions()
        bench.clock.advance(EPOCH_IDLE_S)
        bench.sender.run_once([])
        assert bench.spool.active_sessions == [idle], "what it holds is not durable yet"
        bench.acknowledge(connection, (idle.epoch, 1))
        assert (bench.spool.list_sessions(), bench.closes()) == ([], [idle.epoch])
        bench.sender.run_once([SubmittedBatch(1, batch(2.0))])
        assert [epoch.last_seq for epoch in bench.spool.active_sessions] == [1]

    def test_snapshot_rollback_starts_new_sessions_and_is_reported(self, bench: Bench) -> None:
        connection = bench.complete_handshake()
        bench.sender.run_once([SubmittedBatch(0, batch(1.0, priority=0)), SubmittedBatch(0, batch(1.0, priority=1))])
        first, second = bench.spool.list_sessions()
        bench.acknowledge(connection, (first.epoch, 1), (second.epoch, 7))
        assert "went back to a snapshot" in bench.sender.status.last_error
        bench.sender.run_once([SubmittedBatch(1, batch(2.0, priority=0)), SubmittedBatch(2, batch(2.0, priority=1))])
        assert [(epoch.own, epoch.last_seq) for epoch in bench.spool.list_sessions()] == [(True, 1)] * 2
        assert sorted(bench.closes()) == [first.epoch, second.epoch]

    def test_small_clock_steps_keep_the_session(self, bench: Bench) -> None:
        bench.sender.run_once([SubmittedBatch(0, batch(1.0))])
        for _ in range(100):
            bench.clock.advance(DAY_S)
            bench.clock.jump(30.0)
            bench.sender.run_once([SubmittedBatch(0, batch(1.0))])
        assert [epoch.last_seq for epoch in bench.spool.list_sessions()] == [101]


class TestSmallBrokers:
    """The broker announces a maximum message size."""

    @staticmethod
    def complete_handshake(bench: Bench, takes: int | None) -> FakeConnection:
        """Connect to a broker with the given size limit, while the log is still empty."""
        bench.payload_limit = takes
        for earlier in bench.connections:
            earlier.payload_limit = takes
        connection = bench.complete_handshake()
        bench.acknowledge(connection, *((epoch.epoch, 0) for epoch in bench.spool.list_sessions()))
        return connection

    @staticmethod
    def sent(bench: Bench) -> list[tuple[int, int]]:
        """Return (seq, rows) of each published batch."""
        headers = [parse_message_header(payload) for topic, payload in bench.published if "/batch/" in topic]
        return [(header.seq_first, header.rows) for header in headers]

    def test_unsent_batches_are_split_to_the_brokers_limit_even_after_a_restart(self, bench: Bench) -> None:
        bench.spool.message_bytes_target = 1 << 20  # As after a connection over a fast link.
        bench.sender.run_once([SubmittedBatch(0, batch(rows=10_000)), SubmittedBatch(1, batch(rows=1))])
        self.complete_handshake(bench, 70_000)
        for _ in range(4):
            bench.sender.run_once([])
        assert self.sent(bench) == [(1, 2500), (2, 1), (3, 2500), (4, 2500), (5, 2500)]
        bench.sender.run_once([SubmittedBatch(2, batch(rows=10_000))])
        assert self.sent(bench)[5:] == [(seq, 2500) for seq in range(6, 10)]

    @pytest.mark.parametrize("is_limit_known", [True, False])
    def test_row_with_oversized_picture_is_sent_with_a_warning(self, bench: Bench, is_limit_known: bool) -> None:
        body = encode_columns([bytes_column("photo", [random.Random(1).randbytes(80_000)])])
        if is_limit_known:
            self.complete_handshake(bench, 70_000)
        bench.sender.run_once([SubmittedBatch(0, NewBatch("camera", 1, body))])
        if not is_limit_known:
            self.complete_handshake(bench, 70_000)
        for _ in range(2):
            bench.sender.run_once([])
        assert self.sent(bench) == [(1, 1)]
        assert "stream camera are sent without their value of column" in bench.sender.status.last_error
        assert bench.sender.status.last_error.endswith("(1 value left out)")

    def test_oversized_batch_that_may_have_been_sent_is_held_back_while_new_rows_flow(self, bench: Bench) -> None:
        """If it were split, the log could get both the original and the parts."""
        connection = self.complete_handshake(bench, None)
        bench.sender.run_once([SubmittedBatch(0, batch(rows=10_000))])
        bench.sender.run_once([Disconnected(connection, "gone")])
        bench.clock.advance(60)
        bench.published.clear()
        connection = self.complete_handshake(bench, 70_000)
        bench.sender.run_once([SubmittedBatch(1, batch(rows=10))])
        bench.sender.run_once([])
        assert self.sent(bench) == [(1, 10)]
        assert "accepts messages of up to 70000 bytes, but a spooled one has" in bench.sender.status.last_error
        bench.sender.run_once([Disconnected(connection, "gone")])
        bench.clock.advance(60)
        bench.published.clear()
        self.complete_handshake(bench, None)
        bench.sender.run_once([])
        assert self.sent(bench) == [(1, 10_000), (1, 10)]
        assert not bench.sender.status.last_error


class TestSlowLinks:
    """The cases that tests/simulation/flow/slow_link.py leaves out."""

    @staticmethod
    def start_transfer(bench: Bench, connection: FakeConnection) -> None:
        connection.send_queue = SendQueue(1 << 20, bench.clock.monotonic_s)
        connection.send_queue.on_published(1, 100_000)

    def test_batches_are_split_only_until_the_link_is_known_to_be_fast(self, bench: Bench) -> None:
        bench.sender.run_once([SubmittedBatch(0, batch(rows=10_000))])
        assert bench.spool.batches == 12
        bench.complete_handshake()
        bench.sender.run_once([SubmittedBatch(1, batch(rows=10_000))])
        assert bench.spool.batches == 13

    def test_keepalive_doubles_up_to_its_limit_and_shrinks_if_unneeded_or_refused(self, bench: Bench) -> None:
        def reconnect() -> int:
            bench.sender.run_once([Disconnected(bench.connections[-1], "cut")])
            bench.clock.advance(60)
            bench.sender.run_once([])
            return bench.connections[-1].keepalive_s

        self.start_transfer(bench, bench.complete_handshake())
        assert reconnect() == 15, "the message had hardly waited"
        for expected_s in (30, 60, 120, 240, 480, 960, 1200, 1200):
            self.start_transfer(bench, bench.complete_handshake())
            bench.clock.advance(1.5 * bench.connections[-1].keepalive_s)
            assert reconnect() == expected_s
        assert reconnect() == 1200, "the broker was unreachable"
        bench.connections[-1].connect_refused = True
        assert reconnect() == 600
        bench.complete_handshake()
        assert reconnect() == 300

    def test_failover_and_failback_wait_for_a_slow_transfer(self, tmp_path: Path) -> None:
        bench = Bench(tmp_path, SpoolSettings(), "mqtt://a,mqtt://b")
        _, connection = TestSeveralBrokers.fail_over(bench)
        self.start_transfer(bench, connection)
        bench.sender.failover.on_hello_sent(bench.clock.monotonic_s())
        for _ in range(30):
            bench.clock.advance(10)
            connection.send_queue.on_transfer()
            bench.sender.run_once([])
        assert (connection.open, len(bench.connections)) == (True, 2)
        connection.send_queue.on_puback(1)
        bench.clock.advance(BRIDGE_RESPONSE_TIMEOUT_S + 1)
        bench.sender.run_once([])
        assert not connection.open
        bench.spool.close()

    def test_waiting_batches_are_reported_after_30_s_until_one_is_acknowledged(self, bench: Bench) -> None:
        connection = bench.complete_handshake()
        bench.clock.advance(3600)
        bench.sender.run_once([SubmittedBatch(0, batch()), SubmittedBatch(1, batch())])
        assert bench.sender.delivery.stalled == ""
        bench.clock.advance(31)
        bench.sender.run_once([])
        assert bench.sender.delivery.stalled == "nothing was delivered for 31 s"
        assert "no rows were delivered" in bench.reports[-1].problem
        bench.acknowledge(connection, (bench.spool.active_sessions[0].epoch, 1))
        assert (bench.sender.delivery.stalled, bench.reports[-1].problem) == ("", "")


class TestUrls:
    def test_connection_name_omits_the_password(self) -> None:
        connection = AgentConnectionFactory(AgentSettings(), "pump-7")("mqtt://me:secret@h:1", lambda event: None)
        assert connection.name == "mqtt://h:1"


class TestSettings:
    def test_default_device_name_is_the_sanitized_hostname(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("socket.gethostname", lambda: "größe.local")
        assert default_device_name() == "gr--e.local"

    def test_priorities_are_parsed_and_invalid_ones_are_rejected(self) -> None:
        assert parse_priorities("alarms=0, readings=2") == {"alarms": 0, "readings": 2}
        assert parse_priorities("") == {}
        for wrong in ("alarms", "alarms=4", "alarms=-1", "a b=1"):
            with pytest.raises(SettingsError, match="stream_priorities"):
                parse_priorities(wrong)

    def test_spool_smaller_than_twice_the_window_is_rejected(self) -> None:
        with pytest.raises(SettingsError, match="twice"):
            validate_agent_settings(
                load_settings(
                    AgentSettings,
                    "agent",
                    environment={},
                    flags={"spool_bytes_max": 8 << 20, "unacked_bytes_max": 5 << 20},
                )
            )
        assert validate_agent_settings(AgentSettings(stream_priorities="a=3")) == {"a": 3}

    def test_certificate_sets_the_device_name_and_conflicting_settings_are_rejected(self, tmp_path: Path) -> None:
        folder = str(TestedAuthority(tmp_path).identity(tmp_path / "identity", "pump-7"))
        urls = "mqtts://a,mqtts://b"
        assert resolve_device_name(AgentSettings(identity=folder, mqtt=urls)) == "pump-7"
        validate_agent_settings(AgentSettings(identity=folder, mqtt=urls, device="pump-7"))
        with pytest.raises(SettingsError, match="is for 'pump-7'; leave device empty"):
            validate_agent_settings(AgentSettings(identity=folder, mqtt=urls, device="pump-8"))
        with pytest.raises(SettingsError, match="use mqtts:// when identity is set"):
            validate_agent_settings(AgentSettings(identity=folder, mqtt="mqtts://a,mqtt://b"))
        with pytest.raises(SettingsError, match=r"certificate\.pem No such file.* `edgewater agent enroll`"):
            validate_agent_settings(AgentSettings(identity=str(tmp_path / "none"), mqtt=urls))

    def test_sources_are_files_then_built_ins_and_default_to_host(self, tmp_path: Path) -> None:
        path = tmp_path / "f.py"
        path.write_text("")
        assert resolve_sources([], "") == [FunctionSource("host", builtin=True)]
        assert resolve_sources([str(path)], "") == [FunctionSource(str(path))]
        assert resolve_sources([str(path)], "host") == [FunctionSource(str(path)), FunctionSource("host", builtin=True)]
        with pytest.raises(SettingsError, match="no built-in"):
            resolve_sources([], "none")
        with pytest.raises(StopError, match="does not exist"):
            resolve_sources([str(tmp_path / "g.py")], "")


class TestSeveralBrokers:
    @pytest.fixture
    def bench(self, tmp_path: Path) -> Iterator[Bench]:
        """A sender with two brokers."""
        found = Bench(tmp_path, SpoolSettings(compress=False), "mqtt://a,mqtt://b")
        yield found
        found.spool.close()

    @staticmethod
    def fail_over(bench: Bench) -> tuple[str, FakeConnection]:
        """Disconnect the first broker, and return its URL and the connection to the second one."""
        first = bench.complete_handshake()
        bench.sender.run_once([Disconnected(first, "gone")])
        bench.clock.advance(1.0)
        return first.url, bench.complete_handshake()

    def test_broker_without_a_responding_bridge_is_abandoned(self, bench: Bench) -> None:
        bench.sender.run_once([])
        silent = bench.connections[-1]
        bench.sender.run_once([Connected(silent)])
        bench.clock.advance(BRIDGE_RESPONSE_TIMEOUT_S)
        bench.sender.run_once([])
        assert silent.open
        bench.clock.advance(1.0)
        bench.sender.run_once([])
        bench.clock.advance(1.0)
        bench.sender.run_once([])
        assert not silent.open
        assert bench.connections[-1].url != silent.url
        assert "no bridge answers" in bench.sender.status.last_error

    def test_failback_switches_only_after_the_original_broker_accepts(self, bench: Bench) -> None:
        home, second = self.fail_over(bench)
        bench.clock.advance(FAILBACK_S)
        bench.sender.run_once([])
        candidate = bench.connections[-1]
        assert candidate.url == home
        bench.sender.run_once([Disconnected(candidate, "still away")])
        assert second.open
        assert bench.sender.status.connected_url == second.url
        bench.clock.advance(FAILBACK_S)
        bench.sender.run_once([])
        candidate = bench.connections[-1]
        hellos = bench.sender.status.hellos
        bench.sender.run_once([Connected(candidate)])
        assert (second.open, candidate.open) == (False, True)
        assert bench.sender.status.connected_url == home
        assert bench.sender.status.hellos == hellos + 1
        bench.sender.run_once([Disconnected(second, "left")])
        assert bench.sender.status.connected_url == home, "the end of the one it left changes nothing"

    def test_publish_rejection_is_reported_until_an_acknowledgement_advances(self, bench: Bench) -> None:
        connection = bench.complete_handshake()
        connection.refused = "the broker refuses messages: Not authorized"
        bench.sender.run_once([SubmittedBatch("a", batch())])
        assert "Not authorized" in bench.sender.status.last_error


class TestCommitsTogether:
    """Group commit with `spool_commit_interval_s`."""

    @staticmethod
    def of(function: str) -> SubmittedBatch:
        """Return a batch from the given function."""
        return SubmittedBatch(function, replace(batch(), function=function))

    def test_batches_share_one_commit_per_interval(self, tmp_path: Path) -> None:
        bench = Bench(tmp_path, SpoolSettings(), commit_interval_s=10, recent=RecentFile(tmp_path / "recent", "boot"))
        bench.sender.run_once([self.of("first")])
        for name in ("a", "b", "c"):
            bench.clock.advance(2)
            bench.sender.run_once([self.of(name)])
        assert [token for token, _ in bench.answers] == ["first", "a", "b", "c"]
        assert bench.spool.batches == 1
        assert bench.sender._time_until_next_deadline_s() == pytest.approx(1.0)
        bench.clock.advance(4)
        bench.sender.run_once([])
        assert bench.spool.batches == 4
        bench.sender.intake.close()
        bench.spool.close()

    def test_commit_is_immediate_at_shutdown(self, tmp_path: Path) -> None:
        bench = Bench(tmp_path, SpoolSettings(), commit_interval_s=10, recent=RecentFile(tmp_path / "recent", "boot"))
        bench.sender.run_once([self.of("first")])
        bench.sender.run_once([self.of("fast") for _ in range(20)])
        assert (len(bench.answers), bench.spool.counts.accepted_rows) == (21, 1)
        bench.sender.disable_commit_delay()
        bench.sender.run_once([])
        assert bench.spool.counts.accepted_rows == 21
        bench.sender.run_once([self.of("last")])
        assert bench.spool.counts.accepted_rows == 22
        bench.sender.intake.close()
        bench.spool.close()

    def test_acknowledged_batches_are_trimmed_without_delay_at_shutdown(self, tmp_path: Path) -> None:
        bench = Bench(tmp_path, SpoolSettings(), commit_interval_s=10)
        connection = bench.complete_handshake()
        for seq in (1, 2):
            bench.clock.advance(20)
            bench.sender.run_once([self.of("a")])
            bench.acknowledge(connection, (bench.spool.list_sessions()[-1].epoch, seq))
        assert bench.spool.batches == 1
        bench.sender.disable_commit_delay()
        bench.sender.run_once([])
        assert bench.spool.batches == 0
        bench.spool.close()


@pytest.mark.parametrize(
    ("certificate", "told"),
    [("", "function host: no sensor"), ("it has expired", "it has expired | function host: no sensor")],
)
def test_health_report_has_a_certificate_problem_before_a_function_problem(
    tmp_path: Path, certificate: str, told: str
) -> None:
    agent = Agent(AgentSettings(device="pump", dir=tmp_path, mqtt="mqtt://a"), ())
    agent._supervisor.functions[0].last_error = "no sensor"
    agent._status._identity = SimpleNamespace(problem=certificate, status=dict)  # type: ignore[assignment]
    agent._status.write("running")

    broker = Mock(usable=True)
    agent.sender.health_reporter.send_final_report(broker, 0.0)
    assert decode_report(broker.publish.call_args.args[1]).problem == told
    agent._supervisor.close()
    agent.sender.spool.close()


class TestSendInterval:
    @pytest.fixture
    def metered(self, tmp_path: Path) -> Iterator[Bench]:
        bench = Bench(tmp_path, SpoolSettings(), send_interval_s=600)
        yield bench
        bench.spool.close()

    @staticmethod
    def run_for(bench: Bench, seconds: int) -> None:
        for _ in range(seconds):
            bench.connections[-1].send_queue.on_transfer()
            bench.clock.advance(1)
            bench.sender.run_once([])

    def test_reports_name_the_interval_and_come_before_a_ping_is_due(self, metered: Bench) -> None:
        connection = metered.complete_handshake()
        self.run_for(metered, 1800)
        assert [report.interval_s for report in metered.reports] == [600] * 4
        assert {report.agent_version for report in metered.reports} == {importlib.metadata.version("edgewater")}
        assert connection.keepalive_s == 615

    def test_new_problem_is_reported_at_once_but_one_that_flaps_only_four_times(self, metered: Bench) -> None:
        metered.complete_handshake()
        for number in range(100):
            metered.sender.health_reporter.other_problem = f"problem {number}"
            self.run_for(metered, 2)
        assert [report.problem for report in metered.reports] == ["", *(f"problem {number}" for number in range(4))]
        self.run_for(metered, 600)
        assert metered.reports[-1].problem == "problem 99"

    def test_reconnect_is_counted_and_reported_at_once(self, metered: Bench) -> None:
        metered.sender.run_once([Disconnected(metered.complete_handshake(), "the carrier has dropped it")])
        metered.clock.advance(60)
        metered.complete_handshake()
        assert [report.reconnects for report in metered.reports] == [0, 1]

    @pytest.mark.parametrize(("was_rejected", "shortest_s", "longest_s"), [(True, 300, 600), (False, 0, 30)])
    def test_only_rejected_connections_are_retried_as_rarely_as_the_interval(
        self, metered: Bench, was_rejected: bool, shortest_s: float, longest_s: float
    ) -> None:
        for _ in range(20):
            metered.clock.advance(600)
            metered.sender.run_once([])
            metered.connections[-1].was_rejected = was_rejected
            metered.sender.run_once([Disconnected(metered.connections[-1], "it has failed")])
        assert shortest_s <= metered.sender.failover.due_at_s - metered.clock.monotonic_s() <= longest_s

    @pytest.mark.parametrize("interval_s", [0.5, -1, 8 * DAY_S])
    def test_interval_out_of_range_is_rejected(self, interval_s: float) -> None:
        with pytest.raises(SettingsError, match=r"send.interval.s"):
            validate_agent_settings(load_settings(AgentSettings, "agent", flags={"send_interval_s": str(interval_s)}))
