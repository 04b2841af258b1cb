"""Test the links to the brokers, for a service that takes part in elections.

A standby must not use a mapping's session, and the owner does not read from it under backpressure. So each keeps a
probe at the broker: a connection with a clean session, no subscription and a short keepalive.
"""

import select
import time
from collections import deque
from collections.abc import Collection, Iterator

from edgewater.status.notices import Notice
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mqtt_client.connection import MqttConnection

from .broker_session import BrokerSession

_KEEPALIVE_S = 4
_RECONNECTS_MIN = 10
_WINDOW_S = 60.0


def name_broker_link(session: BrokerSession) -> str:
    return f"MQTT broker {session.connection.name}"


class LinkChecks:
    def __init__(self, settings: MappingSettings) -> None:
        self._settings = settings
        self._probes: dict[str, MqttConnection] = {}
        self._connects: dict[BrokerSession, int] = {}
        self._connect_times_s: dict[BrokerSession, deque[float]] = {}

    def check(self, sessions: Collection[BrokerSession], *, has_partner: bool) -> set[str]:
        """Return the links that do not work. A service without a partner opens no probes."""
        now_s = time.monotonic()
        self._keep_probes({session.url: session.mqtt_version for session in sessions if has_partner})
        for probe in self._probes.values():
            poll = select.poll()
            probe.register(poll, reading=True)
            probe.exchange(dict(poll.poll(0)), 1, lambda: True)
            probe.tick(now_s)

        for session in sessions:
            session.probe = self._probes.get(session.url)
        self._note_connects(sessions, now_s)
        return {name_broker_link(session) for session in sessions if not session.reaches_broker}

    def close(self) -> None:
        self._keep_probes({})

    def _keep_probes(self, versions_by_url: dict[str, str]) -> None:
        urls = versions_by_url.keys()
        for url in self._probes.keys() - urls:
            self._probes.pop(url).close()
        for url in urls - self._probes.keys():
            self._probes[url] = MqttConnection(
                url,
                "edgewater-mapping-probe",
                [],
                lambda _topic, _payload: True,
                version=versions_by_url[url],
                identity=self._settings.identity,
                keepalive_s=_KEEPALIVE_S,
            )

    def _note_connects(self, sessions: Collection[BrokerSession], now_s: float) -> None:
        earlier_connects = self._connects
        self._connects = {session: session.connection.connects for session in sessions}
        for session in self._connect_times_s.keys() - self._connects.keys():
            del self._connect_times_s[session]

        for session, connects in self._connects.items():
            if connects > earlier_connects.get(session, 0):
                self._connect_times_s.setdefault(session, deque(maxlen=_RECONNECTS_MIN)).append(now_s)

    def list_conflicts(self) -> Iterator[Notice]:
        """Yield the sessions that two owners keep taking from each other. MQTT 3.1.1 gives no reason for a close."""
        service = self._settings.name
        for session, times_s in self._connect_times_s.items():
            if len(times_s) == _RECONNECTS_MIN and time.monotonic() - times_s[0] < _WINDOW_S:
                name = session.mapping.name
                text = (
                    f"{service} keeps losing the session of mapping {name} at {session.connection.name}, which "
                    f"loses or repeats messages; if another service connects there as {session.client_id}, give both "
                    "the same [mapping] site, or rename one mapping"
                )
                yield Notice(level="warning", kind="session", name=name, text=text)
