"""Notice where the election may have mistaken a standby for another site, or another site for a standby. No I/O."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Literal

from edgewater.status.notices import Notice
from stream_jobs.mappings.mqtt_source.broker_session import BrokerSession

from .election import Claim, Offer

__all__ = ["ReconnectWatch", "describe_namesakes"]

_RECONNECTS_MIN = 10
_WINDOW_S = 60.0


class ReconnectWatch:
    """Finds the MQTT sessions that two owners keep taking from each other. MQTT 3.1.1 gives no reason for a close."""

    def __init__(self, service: str) -> None:
        self._service = service
        self._connects: dict[BrokerSession, int] = {}
        self._times_s: dict[BrokerSession, deque[float]] = {}

    def tick(self, sessions: Iterable[BrokerSession], now_s: float) -> None:
        earlier_connects = self._connects
        self._connects = {session: session.connection.connects for session in sessions}
        for session in self._times_s.keys() - self._connects.keys():
            del self._times_s[session]

        for session, connects in self._connects.items():
            if connects > earlier_connects.get(session, 0):
                self._times_s.setdefault(session, deque(maxlen=_RECONNECTS_MIN)).append(now_s)

    def list_warnings(self, now_s: float) -> Iterator[Notice]:
        for session, times_s in self._times_s.items():
            if len(times_s) == _RECONNECTS_MIN and now_s - times_s[0] < _WINDOW_S:
                name = session.mapping.name
                text = (
                    f"{self._service} keeps losing the session of mapping {name} at {session.connection.name}, which "
                    f"loses or repeats messages; if another service connects there as {session.client_id}, give both "
                    "the same [mapping] site, or rename one mapping"
                )
                yield Notice(level="warning", kind="session", name=name, text=text)


def describe_namesakes(service: str, claim: Claim, others: Iterable[Offer]) -> list[Notice]:
    """Return at most one notice of each level about other services' mappings of this name that differ from it."""
    notices: dict[str, Notice] = {}
    level: Literal["warning", "note"]
    for offer in others:
        other = next((other for other in offer.claims if other.name == claim.name), None)
        if other is None:
            continue

        if not other.competes_with(claim):
            level = "note"
            detail = "for different sources, so both run it; for a standby, give both the same [mapping] site"
        elif other.source_ids == claim.source_ids:
            continue  # This is a proper standby.
        elif other.brokers != claim.brokers:
            level = "warning"
            detail = "and only one runs it, although their brokers differ; give a standby the same addresses"
        elif claim.is_http and other.source_ids:
            level = "warning"
            detail = (
                "and only one runs it, although their tokens or definitions differ; give a standby the same ones, or "
                "give an independent service its own [mapping] site"
            )
        else:
            continue

        first, second = sorted((service, offer.service))
        text = f"{first} and {second} have a mapping {claim.name} {detail}"
        notices[level] = Notice(level=level, kind="standby", name=claim.name, text=text)
    return list(notices.values())
