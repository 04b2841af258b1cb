"""Encode the dead letters of mappings: records with an undecodable payload and the reason.

Limits: each mapping of MQTT or HTTP encodes at most RATE_MAX dead letters per second, and raises at most one alert per
minute about those beyond that. One of Kafka has no limit, because its records can wait in their topic.
"""

from collections import defaultdict
from collections.abc import Callable

from edgewater.errors import quote_value
from edgewater.protocol.dead_letter_records import RATE_MAX, TokenBucket, encode_dead_letter
from edgewater.protocol.fixed_phrases import format_mapping_prefix
from edgewater.system.clock import Clock
from stream_jobs.service_alerts import DataLoss

_ALARM_INTERVAL_S = 60.0


class DeadLetterEncoder:
    """Encodes dead letters, with a rate limit for each mapping so that a faulty one costs the others none."""

    def __init__(self, clock: Clock, alarm: Callable[[str], None], *, has_limit: bool = True) -> None:
        self._has_limit = has_limit
        self._clock = clock
        self._alarm = alarm
        self._rates: dict[str, TokenBucket] = defaultdict(TokenBucket)
        self._latest_arrivals_us: dict[str, int] = {}
        self._alarms_at_s: dict[str, float] = {}

    def encode(
        self, mapping: str, topic: str, payload: bytes, reason: str, time_us: int, *, prefix: str = ""
    ) -> bytes | None:
        """Return the log record for an undecodable message or a part of one, or None if the limit is exceeded."""
        now_s = self._clock.monotonic_s()
        # A backlog is read much faster than it arrived, so each second of arrivals gets its own allowance.
        if time_us >= self._latest_arrivals_us.setdefault(mapping, time_us) + 1_000_000:
            self._latest_arrivals_us[mapping] = time_us
            if time_us < self._clock.time_us() - 1_000_000:
                self._rates[mapping] = TokenBucket()

        if not self._has_limit or self._rates[mapping].try_acquire(now_s):
            reason = f"{prefix}{format_mapping_prefix(mapping)}{reason}"
            return encode_dead_letter(payload, topic=topic, reason=reason, time_us=time_us)
        if now_s >= self._alarms_at_s.get(mapping, 0.0):
            self._alarms_at_s[mapping] = now_s + _ALARM_INTERVAL_S
            text = (
                f"mapping {mapping}: more than {RATE_MAX} messages a second cannot be read; the rest are counted and "
                f"dropped; the last arrived on {quote_value(topic)}: {reason}"
            )
            self._alarm(DataLoss(text, f"dead letters of {mapping}"))
        return None
