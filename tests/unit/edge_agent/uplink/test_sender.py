"""The sender between functions and broker, turn by turn; and the settings of the agent."""

from __future__ import annotations

import random
import sqlite3
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from edge_agent.agent import Agent, Connector, sources_of
from edge_agent.functions.process_handle import Source
from edge_agent.settings import AgentSettings, checked, default_device, device_of, parse_priorities
from edge_agent.spool.spool import SpoolSettings
from edge_agent.uplink.broker_failover import SILENT_S
from edge_agent.uplink.mqtt_connection import Connected, Disconnected, Received, RoomAgain, SubscriptionAnswered
from edge_agent.uplink.reconnect import RETURN_S, Reconnect
from edge_agent.uplink.send_window import Uplink, UplinkSettings
from edge_agent.uplink.sender import INBOX_MAX, Sender
from edge_agent.uplink.spool_writer import Submitted
from edgewater.errors import SettingsError, StopError
from edgewater.limits import EPOCH_IDLE_S
from edgewater.protocol import acknowledgements
from edgewater.protocol.health_reports import Report, decode_report
from edgewater.protocol.load_balancing import parse_endpoints
from edgewater.protocol.names import epoch_created_s
from edgewater.protocol.wire import Kind, message_header
from edgewater.settings.loading import load
from edgewater.system.clock import ManualClock
from tests.kit.identities import TestedAuthority
from tests.kit.played_connection import PlayedConnection
from tests.kit.spooled import batch, open_spool
from tests.kit.wait import DEADLINE_S, until

DAY_S = 86_400.0


class Bench:
    """A sender with a spool on disk and a played connection."""

    def __init__(
        self,
        directory: Path,
        settings: SpoolSettings,
        urls: str = "mqtt://user:secret@a",
        commit_interval_s: float = 0.0,
        closes: bool = True,
    ) -> None:
        self.clock = ManualClock()
        self.answers: list[tuple[object, str]] = []
        self.published: list[tuple[str, bytes]] = []
        self.reports: list[Report] = []
        self.subscriptions: list[tuple[str, str]] = []
        self.connections: list[PlayedConnection] = []
        self.takes: int | None = None
        self.spool = open_spool(directory, settings=settings, clock=self.clock)
        self.sender = Sender(
            self.spool,
            Uplink(UplinkSettings(), random.Random(1), lambda: b"noncenon"),
            Reconnect(parse_endpoints(urls), "random", random.Random(1)),
            connect=self.connect,
            clock=self.clock,
            answer=lambda token, refused: self.answers.append((token, refused)),
            subscribed=lambda topic_filter, refused: self.subscriptions.append((topic_filter, refused)),
            commit_interval_s=commit_interval_s,
            closes=closes,
        )

    def connect(self, url: str, deliver: Any) -> PlayedConnection:
        """A connection that keeps what is published."""
        self.connections.append(PlayedConnection(url, self.carry))
        self.connections[-1].takes = self.takes
        return self.connections[-1]

    def carry(self, topic: str, payload: bytes) -> None:
        """Keep a message; reports apart."""
        if "/report/" in topic:
            self.reports.append(decode_report(payload))
        else:
            self.published.append((topic, payload))

    def connected(self) -> PlayedConnection:
        """Begin a connection, and let a bridge answer its hello."""
        self.sender.turn([])
        connection = self.connections[-1]
        self.sender.turn([Connected(connection)])
        answer = acknowledgements.encode(acknowledgements.make_acknowledgement(b"noncenon", (), 0))
        self.sender.turn([Received(connection, answer)])
        return connection

    def told(self, connection: PlayedConnection, *marks: tuple[int, int]) -> None:
        """A bridge says how far the log has these epochs, and time passes in which they are trimmed."""
        answer = acknowledgements.make_acknowledgement(b"noncenon", marks, 0)
        self.sender.turn([Received(connection, acknowledgements.encode(answer))])
        self.clock.advance(1)
        self.sender.turn([])

    def closes(self) -> list[int]:
        """The epochs of which a close was published."""
        headers = [message_header(payload) for topic, payload in self.published if "/batch/" in topic]
        return [header.epoch for header in headers if header.kind is Kind.CLOSE]

    def batches(self) -> int:
        """Messages published as batches."""
        return sum("/batch/" in topic for topic, _ in self.published)


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    """A sender over a spool without compression."""
    found = Bench(tmp_path, SpoolSettings(compress=False))
    yield found
    found.spool.close()


class TestSender:
    def test_an_answer_comes_after_the_commit(self, bench: Bench) -> None:
        """When a batch is answered for, another reader of the file sees it."""
        bench.sender.turn([Submitted("a", batch()), Submitted("b", batch())])
        assert bench.answers == [("a", ""), ("b", "")]
        with sqlite3.connect(bench.spool._file.path) as reader:
            assert reader.execute("SELECT count(*) FROM messages").fetchone() == (2,)
        reader.close()

    def test_a_refusal_for_good_is_answered_with_its_reason(self, bench: Bench) -> None:
        """A batch that can never be accepted does not wait, and does not hinder its neighbour."""
        bench.sender.turn([Submitted("bad", batch(priority=9)), Submitted("good", batch())])
        answers = dict(bench.answers)
        assert "priority 9" in answers["bad"]
        assert answers["good"] == ""

    def test_a_full_disk_lets_the_batch_wait(self, bench: Bench) -> None:
        """While the disk is full nobody is answered; when it is not any more, everything is accepted in order."""
        bench.sender.turn([Submitted(0, batch())])
        (pages,) = bench.spool._run("PRAGMA page_count").fetchone()
        bench.spool._run(f"PRAGMA max_page_count = {pages}")
        bench.sender.turn([Submitted(1, batch(pad=100_000))])
        bench.sender.turn([Submitted(2, batch(pad=100_000))])
        assert bench.answers == [(0, "")]
        assert "free space" in bench.sender.status.last_error
        bench.spool._run("PRAGMA max_page_count = 1000000")
        bench.clock.advance(1.0)
        bench.sender.turn([])
        assert bench.answers == [(0, ""), (1, ""), (2, "")]

    def test_in_a_full_spool_batches_of_a_function_keep_their_order(self, tmp_path: Path) -> None:
        """A large one waits for room, and so does the small one behind it, also when that came later."""
        bench = Bench(tmp_path, SpoolSettings(compress=False, bytes_max=4000))
        bench.sender.turn([Submitted(0, batch(0.0, pad=2500))])
        bench.sender.turn([Submitted(1, batch(1.0, pad=2500)), Submitted(2, batch(2.0))])
        bench.clock.advance(1)
        bench.sender.turn([Submitted(3, batch(3.0))])
        (epoch,) = bench.spool.epochs()
        bench.spool.trim(epoch.epoch, 1)
        bench.clock.advance(1)
        bench.sender.turn([])
        assert [token for token, _ in bench.answers] == [0, 1, 2, 3]
        bench.spool.close()

    def test_a_new_identity_comes_beside_the_old_connection(self, bench: Bench) -> None:
        """The old connection sends until the broker has taken the new one; then it is left, and nothing is lost."""
        old = bench.connected()
        bench.sender.connect_anew()
        bench.sender.turn([Submitted(0, batch())])
        new = bench.connections[-1]
        assert (new is not old, old.open, bench.batches()) == (True, True, 1)
        bench.sender.turn([Connected(new), Disconnected(old, "left")])
        assert (old.open, new.open, bench.sender.status.connected_url) == (False, True, new.url)
        (epoch,) = bench.spool.epochs()
        answer = acknowledgements.encode(acknowledgements.make_acknowledgement(b"noncenon", ((epoch.epoch, 0),), 0))
        bench.sender.turn([Received(new, answer)])
        assert bench.batches() == 2, "sent again: nobody has said that it is durable"

    def test_a_new_identity_that_is_refused(self, bench: Bench) -> None:
        """The connection with the old one stays; it is told, and tried again after a while."""
        old = bench.connected()
        bench.sender.connect_anew()
        bench.sender.turn([])
        bench.sender.turn([Disconnected(bench.connections[-1], "unknown ca")])
        assert old.open
        assert "rejects the new certificate: unknown ca" in bench.sender.status.last_error
        bench.sender.turn([])
        assert len(bench.connections) == 2
        bench.clock.advance(31)
        bench.sender.turn([])
        bench.sender.turn([Connected(bench.connections[-1])])
        assert (len(bench.connections), old.open, bench.sender.status.last_error) == (3, False, "")

    def test_batches_are_sent_once_a_bridge_has_answered(self, bench: Bench) -> None:
        """Before, they wait in the spool; then they go out in the turn in which they are accepted."""
        bench.sender.turn([Submitted(0, batch())])
        assert bench.batches() == 0
        bench.connected()
        assert bench.batches() == 1
        bench.sender.turn([Submitted(1, batch())])
        assert bench.batches() == 2
        assert bench.sender.status.rows_sent == 2

    def test_a_repeated_message_is_no_new_row(self, bench: Bench) -> None:
        """What is sent again after a reconnect is counted as such, not as rows."""
        connection = bench.connected()
        bench.sender.turn([Submitted(0, batch())])
        bench.sender.turn([Disconnected(connection, "cut")])
        bench.clock.advance(60)
        connection = bench.connected()
        hello = acknowledgements.decode_hello(bench.published[-1][1])
        marks = tuple((held.epoch, 0) for held in hello.epochs)
        answer = acknowledgements.encode(acknowledgements.make_acknowledgement(b"noncenon", marks, 0))
        bench.sender.turn([Received(connection, answer)])
        assert bench.batches() == 2
        assert (bench.sender.status.rows_sent, bench.sender.status.messages_resent) == (1, 1)

    def test_events_of_an_earlier_connection_are_late(self, bench: Bench) -> None:
        """A connection that has ended has nothing to say about the next one."""
        first = bench.connected()
        bench.sender.turn([Disconnected(first, "cut")])
        bench.clock.advance(60)
        bench.connected()
        bench.sender.turn([Disconnected(first, "again"), Connected(first)])
        assert bench.sender.status.connected_url == "mqtt://user:secret@a"
        assert len(bench.connections) == 2

    def test_a_problem_goes_when_its_cause_does(self, bench: Bench) -> None:
        """A lost connection is told until the next one, a full disk until there is room; the other stays meanwhile."""
        connection = bench.connected()
        assert bench.sender.status.last_error == ""
        bench.sender.turn([Submitted(0, batch())])
        (pages,) = bench.spool._run("PRAGMA page_count").fetchone()
        bench.spool._run(f"PRAGMA max_page_count = {pages}")
        bench.sender.turn([Submitted(1, batch(pad=100_000))])
        assert "free space" in bench.sender.status.last_error
        bench.sender.turn([Disconnected(connection, "cut")])
        assert "cut" in bench.sender.status.last_error
        bench.clock.advance(60)
        connection = bench.connected()
        assert "free space" in bench.sender.status.last_error
        bench.spool._run("PRAGMA max_page_count = 1000000")
        bench.clock.advance(1)
        bench.sender.turn([])
        assert bench.sender.status.last_error == ""
        bench.sender.turn([Received(connection, b"nonsense")])
        assert "a bridge's answer" in bench.sender.status.last_error
        bench.sender.turn(
            [Received(connection, acknowledgements.encode(acknowledgements.make_acknowledgement(b"noncenon", (), 0)))]
        )
        assert bench.sender.status.last_error == ""

    def test_reports(self, bench: Bench) -> None:
        """One on connect, one every ten seconds, one when the problem changes; not more often than once a second."""
        bench.sender.turn([Submitted(0, batch(rows=3))])
        assert bench.reports == []
        bench.connected()
        (first,) = bench.reports
        assert (first.backlog_batches, first.problem, first.time_us) == (1, "", bench.clock.time_us())
        assert first.backlog_bytes == bench.spool.bytes > 0
        for _ in range(99):
            bench.clock.advance(0.1)
            bench.sender.turn([])
        assert len(bench.reports) == 1
        bench.clock.advance(0.2)
        bench.sender.turn([])
        assert len(bench.reports) == 2
        bench.sender.reporting.other_problem = "function tank: no sensor"
        bench.sender.turn([])
        bench.clock.advance(1.1)
        bench.sender.turn([])
        assert bench.reports[2].problem == "function tank: no sensor"
        for number in range(100):
            bench.sender.reporting.other_problem = f"function tank: {number}" + "x" * 1000
            bench.clock.advance(0.1)
            bench.sender.turn([])
        assert 10 <= len(bench.reports) <= 14

    def test_topics_are_asked_for_once_on_each_connection(self, bench: Bench) -> None:
        """Also those that are wanted later, and all of them again on the next connection; a refusal is told on."""
        bench.sender.want(("a/+",))
        connection = bench.connected()
        bench.sender.want(("a/+", "b"))
        for _ in range(3):
            bench.sender.turn([])
        assert connection.asked == ["a/+", "b"]
        bench.sender.turn(
            [SubscriptionAnswered(connection, 1, "Not authorized"), SubscriptionAnswered(connection, 2, "")]
        )
        assert bench.subscriptions == [("a/+", "Not authorized"), ("b", "")]
        bench.sender.turn([Disconnected(connection, "cut")])
        bench.clock.advance(60)
        assert bench.connected().asked == ["a/+", "b"]

    def test_nonsense_on_the_ack_topic(self, bench: Bench) -> None:
        """Bytes that are no acknowledgements are noted and ignored."""
        connection = bench.connected()
        bench.sender.turn([Received(connection, b"nonsense")])
        assert "a bridge's answer" in bench.sender.status.last_error

    def test_a_full_queue_drops_hints_only(self, bench: Bench) -> None:
        """The network thread never waits to say that there is room again; with an acknowledgement it does."""
        connection = bench.connected()
        for _ in range(INBOX_MAX + 10):
            bench.sender.deliver(RoomAgain(connection))
        answer = Received(connection, b"")
        network = threading.Thread(target=bench.sender.deliver, args=(answer,))
        network.start()
        taken: list[object] = []
        until(lambda: taken.extend(bench.sender._take()) or answer in taken, what="the acknowledgement")
        network.join(DEADLINE_S)
        assert len(taken) == INBOX_MAX + 1

    def test_idle(self, bench: Bench) -> None:
        """Idle is: all handed over is accepted, and all accepted is durable."""
        connection = bench.connected()
        assert bench.sender.idle
        bench.sender.submit(Submitted(0, batch()))
        assert not bench.sender.idle
        bench.sender.turn(bench.sender._take())
        assert not bench.sender.idle
        (epoch,) = bench.spool.epochs()
        answer = acknowledgements.encode(acknowledgements.make_acknowledgement(b"noncenon", ((epoch.epoch, 1),), 0))
        bench.sender.turn([Received(connection, answer)])
        bench.clock.advance(1)
        bench.sender.turn([])
        assert bench.sender.idle

    def test_a_damaged_spool_ends_the_thread_with_its_reason(self, bench: Bench) -> None:
        """What a person has to mend stops the sender; the agent reports it."""
        bench.sender.start()
        bench.spool._run("DROP TABLE messages")
        bench.sender.submit(Submitted(0, batch()))
        bench.sender._thread.join(DEADLINE_S)
        assert isinstance(bench.sender.failure, StopError)


@pytest.mark.parametrize("closes", [True, False])
def test_only_the_agent_closes_epochs(tmp_path: Path, closes: bool) -> None:
    """Others that send under the device's name forget an epoch that is drained, and say nothing: the log might expire
    what the device itself still holds."""
    before = Bench(tmp_path, SpoolSettings())
    before.sender.turn([Submitted(0, batch())])
    before.spool.close()
    bench = Bench(tmp_path, SpoolSettings(), closes=closes)
    (epoch,) = bench.spool.epochs()
    bench.told(bench.connected(), (epoch.epoch, 1))
    assert bench.closes() == [epoch.epoch] * closes
    assert bench.spool.epochs() == []
    bench.spool.close()


class TestNewEpochs:
    """An epoch whose number tells a wrong time is left: the log might take it for an old copy's."""

    def test_the_clock_was_set_before_anything_was_sent(self, bench: Bench) -> None:
        """What waited is sent in an epoch of the right time, and what comes after it goes there too."""
        bench.sender.turn([Submitted(0, batch(1.0))])
        (wrong,) = bench.spool.epochs()
        bench.clock.jump(40 * DAY_S)
        bench.sender.turn([])
        (epoch,) = bench.spool.epochs()
        assert epoch_created_s(epoch.epoch) == bench.clock.time_us() // 1_000_000 > epoch_created_s(wrong.epoch)
        bench.connected()
        bench.sender.turn([Submitted(1, batch(2.0))])
        sent = [message_header(payload) for topic, payload in bench.published if "/batch/" in topic]
        assert [(header.epoch, header.seq_first) for header in sent] == [(epoch.epoch, 1), (epoch.epoch, 2)]

    def test_the_clock_was_set_later(self, bench: Bench) -> None:
        """What was sent keeps its place; the next batch begins an epoch of the right time, the old one is closed."""
        connection = bench.connected()
        bench.sender.turn([Submitted(0, batch(1.0))])
        (wrong,) = bench.spool.epochs()
        bench.clock.jump(40 * DAY_S)
        bench.sender.turn([Submitted(1, batch(2.0))])
        assert [(epoch.last_seq, epoch.own) for epoch in bench.spool.epochs()] == [(1, False), (1, True)]
        bench.told(connection, *((epoch.epoch, 1) for epoch in bench.spool.epochs()))
        assert bench.closes() == [wrong.epoch]

    def test_an_epoch_into_which_nothing_goes_for_days(self, bench: Bench) -> None:
        """A copy of the spool may have closed it, and the log forgets it then: the next batch begins another."""
        connection = bench.connected()
        bench.sender.turn([Submitted(0, batch(1.0))])
        bench.sender.turn([])
        (idle,) = bench.spool.epochs()
        bench.clock.advance(EPOCH_IDLE_S)
        bench.sender.turn([])
        assert bench.spool.own == [idle], "what it holds is not durable yet"
        bench.told(connection, (idle.epoch, 1))
        assert (bench.spool.epochs(), bench.closes()) == ([], [idle.epoch])
        bench.sender.turn([Submitted(1, batch(2.0))])
        assert [epoch.last_seq for epoch in bench.spool.own] == [1]

    def test_a_machine_that_went_back_with_its_memory(self, bench: Bench) -> None:
        """Its epochs have seqs that it gave in the life that was undone: new batches go into others, and it is said."""
        connection = bench.connected()
        bench.sender.turn([Submitted(0, batch(1.0, priority=0)), Submitted(0, batch(1.0, priority=1))])
        first, second = bench.spool.epochs()
        bench.told(connection, (first.epoch, 1), (second.epoch, 7))
        assert "went back to a snapshot" in bench.sender.status.last_error
        bench.sender.turn([Submitted(1, batch(2.0, priority=0)), Submitted(2, batch(2.0, priority=1))])
        assert [(epoch.own, epoch.last_seq) for epoch in bench.spool.epochs()] == [(True, 1)] * 2
        assert sorted(bench.closes()) == [first.epoch, second.epoch]

    def test_small_steps_change_nothing(self, bench: Bench) -> None:
        """Time servers correct clocks all day; an epoch lives for months."""
        bench.sender.turn([Submitted(0, batch(1.0))])
        for _ in range(100):
            bench.clock.advance(DAY_S)
            bench.clock.jump(30.0)
            bench.sender.turn([Submitted(0, batch(1.0))])
        assert [epoch.last_seq for epoch in bench.spool.epochs()] == [101]


class TestSmallBrokers:
    """A broker says how large messages it takes."""

    @staticmethod
    def connected(bench: Bench, takes: int | None) -> PlayedConnection:
        """To a broker that takes so much; the log has nothing yet."""
        bench.takes = takes
        for earlier in bench.connections:
            earlier.takes = takes
        connection = bench.connected()
        bench.told(connection, *((epoch.epoch, 0) for epoch in bench.spool.epochs()))
        return connection

    @staticmethod
    def sent(bench: Bench) -> list[tuple[int, int]]:
        """(seq, rows) of the batches that were published."""
        headers = [message_header(payload) for topic, payload in bench.published if "/batch/" in topic]
        return [(header.seq_first, header.rows) for header in headers]

    def test_what_nobody_has_is_cut(self, bench: Bench) -> None:
        """Accepted before the first connection; later ones are smaller from the start, after a restart too."""
        bench.sender.turn([Submitted(0, batch(rows=10_000)), Submitted(1, batch(rows=1))])
        self.connected(bench, 70_000)
        for _ in range(4):
            bench.sender.turn([])
        assert self.sent(bench) == [(1, 2500), (2, 1), (3, 2500), (4, 2500), (5, 2500)]
        bench.sender.turn([Submitted(2, batch(rows=10_000))])
        assert self.sent(bench)[5:] == [(seq, 2500) for seq in range(6, 10)]

    def test_what_may_have_been_sent_waits_as_it_is(self, bench: Bench) -> None:
        """The log would take the whole and the parts. New rows go on in another epoch, and the old one when it can."""
        connection = self.connected(bench, None)
        bench.sender.turn([Submitted(0, batch(rows=10_000))])
        bench.sender.turn([Disconnected(connection, "gone")])
        bench.clock.advance(60)
        bench.published.clear()
        connection = self.connected(bench, 70_000)
        bench.sender.turn([Submitted(1, batch(rows=10))])
        bench.sender.turn([])
        assert self.sent(bench) == [(1, 10)]
        assert "accepts messages of up to 70000 bytes, but a spooled one has" in bench.sender.status.last_error
        bench.sender.turn([Disconnected(connection, "gone")])
        bench.clock.advance(60)
        bench.published.clear()
        self.connected(bench, None)
        bench.sender.turn([])
        assert self.sent(bench) == [(1, 10_000), (1, 10)]
        assert not bench.sender.status.last_error


class TestUrls:
    def test_a_connection_is_named_without_its_password(self) -> None:
        """The name stands in logs and in the status file."""
        connection = Connector(AgentSettings(), "pump-7")("mqtt://me:secret@h:1", lambda event: None)
        assert connection.name == "mqtt://h:1"


class TestSettings:
    def test_the_default_device_is_the_host(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Without a name of its own a device is called as its host, as far as a device may be."""
        monkeypatch.setattr("socket.gethostname", lambda: "größe.local")
        assert default_device() == "gr--e.local"

    def test_priorities(self) -> None:
        """Streams with their priorities; a wrong one is named."""
        assert parse_priorities("alarms=0, readings=2") == {"alarms": 0, "readings": 2}
        assert parse_priorities("") == {}
        for wrong in ("alarms", "alarms=4", "alarms=-1", "a b=1"):
            with pytest.raises(SettingsError, match="stream_priorities"):
                parse_priorities(wrong)

    def test_relations_are_checked(self) -> None:
        """A window of half the spool or more leaves nothing that could be dropped."""
        with pytest.raises(SettingsError, match="twice"):
            checked(
                load(
                    AgentSettings,
                    "agent",
                    environment={},
                    flags={"spool_bytes_max": 8 << 20, "unacked_bytes_max": 5 << 20},
                )
            )
        assert checked(AgentSettings(stream_priorities="a=3")) == {"a": 3}

    def test_an_identity_names_the_device(self, tmp_path: Path) -> None:
        """The certificate's name is the device's; another one, a URL without TLS and an empty folder are errors."""
        folder = str(TestedAuthority(tmp_path).identity(tmp_path / "identity", "pump-7"))
        urls = "mqtts://a,mqtts://b"
        assert device_of(AgentSettings(identity=folder, mqtt=urls)) == "pump-7"
        checked(AgentSettings(identity=folder, mqtt=urls, device="pump-7"))
        with pytest.raises(SettingsError, match="is for 'pump-7'; leave device empty"):
            checked(AgentSettings(identity=folder, mqtt=urls, device="pump-8"))
        with pytest.raises(SettingsError, match="use mqtts:// when identity is set"):
            checked(AgentSettings(identity=folder, mqtt="mqtts://a,mqtt://b"))
        with pytest.raises(SettingsError, match=r"certificate\.pem No such file.* `edgewater agent enroll`"):
            checked(AgentSettings(identity=str(tmp_path / "none"), mqtt=urls))

    def test_sources(self, tmp_path: Path) -> None:
        """Files in order, then built-ins; `host` when nothing is named; what does not exist is an error."""
        path = tmp_path / "f.py"
        path.write_text("")
        assert sources_of([], "") == [Source("host", builtin=True)]
        assert sources_of([str(path)], "") == [Source(str(path))]
        assert sources_of([str(path)], "host") == [Source(str(path)), Source("host", builtin=True)]
        with pytest.raises(SettingsError, match="no built-in"):
            sources_of([], "none")
        with pytest.raises(StopError, match="does not exist"):
            sources_of([str(tmp_path / "g.py")], "")


class TestSeveralBrokers:
    @pytest.fixture
    def bench(self, tmp_path: Path) -> Iterator[Bench]:
        """A sender with two brokers."""
        found = Bench(tmp_path, SpoolSettings(compress=False), "mqtt://a,mqtt://b")
        yield found
        found.spool.close()

    @staticmethod
    def fail_over(bench: Bench) -> tuple[str, PlayedConnection]:
        """Lose the first broker; the first one's URL, and the connection to the other."""
        first = bench.connected()
        bench.sender.turn([Disconnected(first, "gone")])
        bench.clock.advance(1.0)
        return first.url, bench.connected()

    def test_behind_a_broker_without_a_bridge_another_is_tried(self, bench: Bench) -> None:
        """No answer to a hello for SILENT_S: the connection is left, and the report says why."""
        bench.sender.turn([])
        silent = bench.connections[-1]
        bench.sender.turn([Connected(silent)])
        bench.clock.advance(SILENT_S)
        bench.sender.turn([])
        assert silent.open
        bench.clock.advance(1.0)
        bench.sender.turn([])
        bench.clock.advance(1.0)
        bench.sender.turn([])
        assert not silent.open
        assert bench.connections[-1].url != silent.url
        assert "no bridge answers" in bench.sender.status.last_error

    def test_it_goes_back_when_the_old_broker_takes_it_and_not_before(self, bench: Bench) -> None:
        """The connection in use stays until the other one stands; then the hello goes out on that one."""
        home, second = self.fail_over(bench)
        bench.clock.advance(RETURN_S)
        bench.sender.turn([])
        candidate = bench.connections[-1]
        assert candidate.url == home
        bench.sender.turn([Disconnected(candidate, "still away")])
        assert second.open
        assert bench.sender.status.connected_url == second.url
        bench.clock.advance(RETURN_S)
        bench.sender.turn([])
        candidate = bench.connections[-1]
        hellos = bench.sender.status.hellos
        bench.sender.turn([Connected(candidate)])
        assert (second.open, candidate.open) == (False, True)
        assert bench.sender.status.connected_url == home
        assert bench.sender.status.hellos == hellos + 1
        bench.sender.turn([Disconnected(second, "left")])
        assert bench.sender.status.connected_url == home, "the end of the one it left changes nothing"

    def test_what_a_broker_refuses_is_said(self, bench: Bench) -> None:
        """With MQTT 5 a PUBACK has a reason; it is the agent's problem until an acknowledgement moves."""
        connection = bench.connected()
        connection.refused = "the broker refuses messages: Not authorized"
        bench.sender.turn([Submitted("a", batch())])
        assert "Not authorized" in bench.sender.status.last_error


class TestCommitsTogether:
    """`spool_commit_interval_s`: batches of all functions in one commit."""

    @staticmethod
    def of(function: str) -> Submitted:
        """A batch of a function."""
        return Submitted(function, replace(batch(), function=function))

    def test_batches_wait_for_one_commit_and_are_not_accepted_before(self, tmp_path: Path) -> None:
        """Nobody is answered for what is not on the disk; when the time is over all are, after one commit."""
        bench = Bench(tmp_path, SpoolSettings(), commit_interval_s=10)
        bench.sender.turn([self.of("first")])
        for name in ("a", "b", "c"):
            bench.clock.advance(2)
            bench.sender.turn([self.of(name)])
        assert bench.answers == [("first", "")]
        assert bench.spool.batches == 1
        assert bench.sender._pause_s() == pytest.approx(1.0)
        bench.clock.advance(4)
        bench.sender.turn([])
        assert [token for token, _ in bench.answers] == ["first", "a", "b", "c"]
        bench.spool.close()

    def test_no_function_stands_still_for_it(self, tmp_path: Path) -> None:
        """A sixth batch of one function is committed at once, and so is everything when functions are to end."""
        bench = Bench(tmp_path, SpoolSettings(), commit_interval_s=10)
        bench.sender.turn([self.of("first")])
        bench.sender.turn([self.of("fast") for _ in range(5)])
        assert len(bench.answers) == 1
        bench.sender.turn([self.of("fast")])
        assert len(bench.answers) == 7
        bench.sender.turn([self.of("last")])
        assert len(bench.answers) == 7
        bench.sender.hurry()
        bench.sender.turn([])
        assert len(bench.answers) == 8
        bench.spool.close()

    def test_the_last_acknowledgements_free_the_spool_at_once(self, tmp_path: Path) -> None:
        """An agent that ends waits for that, and not for the pause that spares the disk."""
        bench = Bench(tmp_path, SpoolSettings(), commit_interval_s=10)
        connection = bench.connected()
        for seq in (1, 2):
            bench.clock.advance(20)
            bench.sender.turn([self.of("a")])
            bench.told(connection, (bench.spool.epochs()[-1].epoch, seq))
        assert bench.spool.batches == 1
        bench.sender.hurry()
        bench.sender.turn([])
        assert bench.spool.batches == 0
        bench.spool.close()


@pytest.mark.parametrize(
    ("certificate", "told"),
    [("", "function host: no sensor"), ("the certificate has expired", "the certificate has expired")],
)
def test_what_troubles_an_agent_is_reported(tmp_path: Path, certificate: str, told: str) -> None:
    """First its certificate, without which nothing arrives, then its functions."""
    agent = Agent(AgentSettings(device="pump", dir=tmp_path, mqtt="mqtt://a"), ())
    agent._supervisor.functions[0].last_error = "no sensor"
    agent._identity = SimpleNamespace(problem=certificate, status=dict)  # type: ignore[assignment]
    agent._write_status("running")
    assert agent.sender.reporting.other_problem == told
    agent._supervisor.close()
    agent.sender.spool.close()
