"""Test the links that a mapping service needs: its brokers, the log and its own main loop.

A standby must not use a mapping's session, and the owner does not read from it under backpressure. So each keeps a
probe at the broker: a connection with a clean session, no subscription and a short keepalive.
"""

from __future__ import annotations

import select
import time
from collections.abc import Collection

from stream_jobs.mappings.mqtt_source.broker_session import BrokerSession
from stream_jobs.mappings.settings import MappingSettings
from stream_jobs.mqtt_client.connection import MqttConnection

__all__ = ["SERVICE_LINKS", "MappingLinks", "name_broker_link"]

_LOG = "the log"
_MAIN_LOOP = "the main loop"
SERVICE_LINKS = (_LOG, _MAIN_LOOP)
"""The links that every mapping needs."""
_KEEPALIVE_S = 4
_LOOP_LATE_S = 2.0


def name_broker_link(session: BrokerSession) -> str:
    return f"MQTT broker {session.connection.name}"


class MappingLinks:
    """The main loop calls `tick()`, and any thread may call `measure_failures()`."""

    def __init__(self, settings: MappingSettings) -> None:
        self._settings = settings
        self._probes: dict[str, MqttConnection] = {}
        self._failing_since_s: dict[str, float] = {}
        self._ticked_at_s = time.monotonic()

    def tick(self, sessions: Collection[BrokerSession], *, has_partner: bool, is_log_ready: bool) -> None:
        """Update the state of all links. A service without a partner opens no probes."""
        now_s = time.monotonic()
        self._keep_probes({session.url: session.mqtt_version for session in sessions if has_partner})
        for probe in self._probes.values():
            poll = select.poll()
            probe.register(poll, reading=True)
            probe.exchange(dict(poll.poll(0)), 1, lambda: True)
            probe.tick(now_s)

        failing = set() if is_log_ready else {_LOG}
        for session in sessions:
            session.probe = self._probes.get(session.url)
            if not session.reaches_broker:
                failing.add(name_broker_link(session))
        self._failing_since_s = {link: self._failing_since_s.get(link, now_s) for link in failing}
        self._ticked_at_s = now_s

    def restart_timers(self) -> None:
        """Count the current failures from now on."""
        self._failing_since_s = dict.fromkeys(self._failing_since_s, time.monotonic())

    def measure_failures(self) -> dict[str, float]:
        """Return the links that do not work, with the seconds for which they have failed."""
        now_s = time.monotonic()
        failures = {link: now_s - since_s for link, since_s in self._failing_since_s.items()}
        if now_s - self._ticked_at_s > _LOOP_LATE_S:
            failures[_MAIN_LOOP] = now_s - self._ticked_at_s
        return failures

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
