"""Notice the mappings that Mosquitto's generated access rules shut out; see `mqtt_client/rule_markers.py`.

A check is a short connection that publishes an empty message to the marker of each filter. It follows each connect and
each change of the filters, and is repeated while the broker's rules have markers, because Mosquitto can reload them.

Limits: only a service whose login appears in the generated rules asks. Rules from before 0.8 have no markers, so there
a mapping without any message only gets a note.
"""

import logging
import math
import select
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.status.notices import Notice
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.tls.identity import read_certificate_info
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mqtt_client.broker_log import DebugBrokerLog
from stream_jobs.ingest.mqtt_client.connection import MqttConnection
from stream_jobs.ingest.mqtt_client.rule_markers import ALLOWED_TOPIC, DENIED_TOPIC, MAPPING_USERS, make_marker_topic

from .broker_session import BrokerSession

_log = logging.getLogger(__name__)
_INTERVAL_S = 60.0
_SHUT_OUT_INTERVAL_S = 5.0
_TIMEOUT_S = 30.0
_ATTEMPTS_MAX = 3
"""A broker that has never answered may lack MQTT 5."""
_QUIET_S = 300.0
_NOT_AUTHORIZED = 0x87
_ADVICE = "replace its acl_file with the output of `edgewater mqtt acl` for these mappings, and reload Mosquitto"


class _Check(MqttConnection):
    """Publishes to some topics, and finds out which of them the broker denies."""

    def __init__(self, url: str, identity: str, topics: list[str], now_s: float) -> None:
        super().__init__(
            url, "edgewater-mapping-probe", [], lambda *_: True, version="5", identity=identity, log=DebugBrokerLog()
        )
        self._topics = topics
        self._sent_count = 0
        self._answer_count = 0
        self.deadline_s = now_s + _TIMEOUT_S
        self.denied: set[str] = set()

    @property
    def is_answered(self) -> bool:
        return self._answer_count == len(self._topics)

    @property
    def has_ended(self) -> bool:
        return self.state not in ("connecting", "connected")

    def advance(self, now_s: float) -> None:
        self.tick(now_s)
        poll = select.poll()
        self.register(poll, reading=True)
        self.exchange(dict(poll.poll(0)), 1, lambda: True)
        while self._sent_count < len(self._topics) and self.publish(self._topics[self._sent_count], b""):
            self._sent_count += 1

    def _on_publish(self, _client: Any, _userdata: Any, _mid: int, code: Any, _properties: Any) -> None:
        # A broker acknowledges in the order of sending (MQTT 5, section 4.6).
        if code.value == _NOT_AUTHORIZED:
            self.denied.add(self._topics[self._answer_count])
        self._answer_count += 1


class _BrokerRules:
    """What is known of the access rules behind one URL."""

    def __init__(self, url: str, identity: str) -> None:
        self._url = url
        self._identity = identity
        self._filters: set[str] = set()
        self._connects = 0
        self._check: _Check | None = None
        self._due_s = math.inf
        self._attempts = 0
        self._has_markers = False
        self.lacks_markers = False
        """Whether the broker has access rules that cannot be asked."""
        self.denied_filters: set[str] = set()

    def tick(self, sessions: list[BrokerSession], now_s: float) -> None:
        filters = {topic_filter for session in sessions for topic_filter in session.mapping.topics}
        connects = sum(session.connection.connects for session in sessions)
        if filters != self._filters or connects != self._connects:
            self._filters, self._connects = filters, connects
            self._attempts = 0
            self.close()
            self._due_s = now_s if self._may_have_generated_rules() else math.inf

        if self._check is None and now_s >= self._due_s:
            topics = [ALLOWED_TOPIC, DENIED_TOPIC, *map(make_marker_topic, filters)]
            self._attempts += 1
            self._check = _Check(self._url, self._identity, topics, now_s)
        if self._check is not None:
            self._advance(self._check, now_s)

    def _may_have_generated_rules(self) -> bool:
        """Return False for a login that those rules do not know. Other brokers may report the markers as abuse."""
        address = parse_mqtt_url(self._url)
        if address.user is not None:
            return address.user in MAPPING_USERS
        if not (address.tls and self._identity):
            return is_loopback(address.host)
        try:
            return read_certificate_info(Path(self._identity).expanduser()).name in MAPPING_USERS
        except SettingsError:
            return False  # The mappings' own connections report an unusable certificate.

    def _advance(self, check: _Check, now_s: float) -> None:
        check.advance(now_s)
        if check.is_answered:
            self.lacks_markers = ALLOWED_TOPIC in check.denied
            self._has_markers = DENIED_TOPIC in check.denied and not self.lacks_markers
            denied = {name for name in self._filters if make_marker_topic(name) in check.denied}
            self.denied_filters = denied if self._has_markers else set()
        elif not check.has_ended and now_s < check.deadline_s:
            return

        self.close()
        if self.denied_filters:
            self._due_s = now_s + _SHUT_OUT_INTERVAL_S
        elif self._has_markers or (not check.is_answered and self._attempts < _ATTEMPTS_MAX):
            self._due_s = now_s + _INTERVAL_S
        else:
            self._due_s = math.inf

    def close(self) -> None:
        if self._check is not None:
            self._check.close()
            self._check = None


class AccessChecks:
    def __init__(self, settings: MappingSettings) -> None:
        self._identity = settings.identity
        self._rules_by_url: dict[str, _BrokerRules] = {}
        self._subscribed_at_s: dict[BrokerSession, float] = {}
        self._logged: set[str] = set()

    def tick(self, sessions: Collection[BrokerSession], now_s: float) -> None:
        """Check the brokers of the connected sessions, and log each mapping that they begin to shut out."""
        checked = [session for session in sessions if session.connection.connected and not session.is_embedded]
        self._subscribed_at_s = {session: self._subscribed_at_s.get(session, now_s) for session in checked}
        urls = {session.url for session in checked}
        for url in self._rules_by_url.keys() - urls:
            self._rules_by_url.pop(url).close()
        for url in urls:
            if url not in self._rules_by_url:
                self._rules_by_url[url] = _BrokerRules(url, self._identity)
            self._rules_by_url[url].tick([session for session in checked if session.url == url], now_s)

        texts = {
            f"mapping {session.mapping.name} {problem}"
            for session in checked
            if (problem := self.find_problem(session))
        }
        for text in sorted(texts - self._logged):
            _log.warning("%s", text)
        self._logged = texts

    def find_problem(self, session: BrokerSession) -> str:
        """Return the rest of a sentence about a mapping that is shut out, or ""."""
        rules = self._rules_by_url.get(session.url)
        denied = [name for name in session.mapping.topics if rules is not None and name in rules.denied_filters]
        if not denied:
            return ""
        return (
            f"loses messages, because the access rules of the MQTT broker {session.connection.name} do not cover "
            f"{', '.join(denied)}; {_ADVICE}"
        )

    def list_doubts(self, now_s: float) -> Iterator[Notice]:
        """Yield the mappings that rules without markers may shut out."""
        for session, subscribed_at_s in self._subscribed_at_s.items():
            is_quiet = not session.counts.messages and now_s - subscribed_at_s >= _QUIET_S
            if is_quiet and self._rules_by_url[session.url].lacks_markers:
                name = session.mapping.name
                text = (
                    f"mapping {name} has had no message from the MQTT broker {session.connection.name}, whose access "
                    f"rules may not cover {session.mapping.topic}; if Edgewater generated them, {_ADVICE}"
                )
                yield Notice(level="note", kind="access rules", name=name, text=text)

    def close(self) -> None:
        for rules in self._rules_by_url.values():
            rules.close()
