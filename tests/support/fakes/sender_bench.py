"""Drive an agent's sender by hand, on a manual clock."""

import random
from pathlib import Path
from typing import Any

from edge_agent.spool.recent_file import RecentFile
from edge_agent.spool.spool import SpoolSettings
from edge_agent.uplink.mqtt_connection import (
    Connected,
    MessageReceived,
)
from edge_agent.uplink.reconnect import ReconnectPolicy
from edge_agent.uplink.send_window import SendWindow, SendWindowSettings
from edge_agent.uplink.sender import Sender
from edgewater.protocol import acknowledgements
from edgewater.protocol.health_reports import HealthReport, decode_report
from edgewater.protocol.load_balancing import parse_endpoints
from edgewater.protocol.wire import Kind, parse_message_header
from edgewater.system.clock import ManualClock
from tests.support.data.spooled import open_spool
from tests.support.fakes.fake_connection import FakeConnection


class Bench:
    """A sender with a spool on disk and a fake connection."""

    def __init__(
        self,
        directory: Path,
        settings: SpoolSettings,
        urls: str = "mqtt://user:secret@a",
        commit_interval_s: float = 0.0,
        closes: bool = True,
        send_interval_s: float = 0.0,
        recent: RecentFile | None = None,
    ) -> None:
        self.clock = ManualClock()
        self.answers: list[tuple[object, str]] = []
        self.published: list[tuple[str, bytes]] = []
        self.reports: list[HealthReport] = []
        self.subscriptions: list[tuple[str, str]] = []
        self.connections: list[FakeConnection] = []
        self.payload_limit: int | None = None
        self.spool = open_spool(directory, settings=settings, clock=self.clock)
        self.sender = Sender(
            self.spool,
            SendWindow(SendWindowSettings(), random.Random(1), lambda: b"noncenon"),
            ReconnectPolicy(parse_endpoints(urls), "random", random.Random(1), send_interval_s=send_interval_s),
            connect=self.connect,
            clock=self.clock,
            answer=lambda token, refused: self.answers.append((token, refused)),
            subscribed=lambda topic_filter, refused: self.subscriptions.append((topic_filter, refused)),
            commit_interval_s=commit_interval_s,
            recent=recent,
            closes=closes,
            send_interval_s=send_interval_s,
        )

    def connect(self, url: str, deliver: Any) -> FakeConnection:
        """Return a fake connection that records what is published."""
        self.connections.append(FakeConnection(url, self.carry))
        self.connections[-1].payload_limit = self.payload_limit
        return self.connections[-1]

    def carry(self, topic: str, payload: bytes) -> None:
        """Record a published message. Health reports are kept separately."""
        if "/report/" in topic:
            self.reports.append(decode_report(payload))
        else:
            self.published.append((topic, payload))

    def complete_handshake(self) -> FakeConnection:
        """Open a connection, and let a bridge respond to its hello."""
        self.sender.run_once([])
        connection = self.connections[-1]
        self.sender.run_once([Connected(connection)])
        answer = acknowledgements.encode(acknowledgements.make_acknowledgement(b"noncenon", (), 0))
        self.sender.run_once([MessageReceived(connection, answer)])
        return connection

    def acknowledge(self, connection: FakeConnection, *marks: tuple[int, int]) -> None:
        """Deliver a bridge's acknowledgements, and advance the clock until they are trimmed."""
        answer = acknowledgements.make_acknowledgement(b"noncenon", marks, 0)
        self.sender.run_once([MessageReceived(connection, acknowledgements.encode(answer))])
        self.clock.advance(1)
        self.sender.run_once([])

    def closes(self) -> list[int]:
        """Return the epochs for which a close record was published."""
        headers = [parse_message_header(payload) for topic, payload in self.published if "/batch/" in topic]
        return [header.epoch for header in headers if header.kind is Kind.CLOSE]

    def batches(self) -> int:
        """Return the number of messages that were published as batches."""
        return sum("/batch/" in topic for topic, _ in self.published)
