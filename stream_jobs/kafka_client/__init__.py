"""The log as Edgewater uses it: topics with their settings, shard tables, appends, ranges of records.

The only package that imports kafka-python's clients. It speaks to `bootstrap_servers` and works the same on the
embedded log and on Apache Kafka. Errors are named after what the caller must do: RetryError (the log cannot be
reached now), StopError (a person has to act), LogChangedError (what is held in memory does not fit the log any more).

**Delivery**: appends are idempotent and acknowledged by all in-sync replicas (acks=all); an append that fails may
still be in the log, or appear there later: the dedup state makes it harmless. Offsets asked for here are synced ones.
**Bounds**: every call ends within its timeout; a record has at most LOG_RECORD_BYTES_MAX bytes, a checkpoint
CHECKPOINT_BYTES_MAX; the caller bounds what is in flight, since kafka-python does not.
"""

from __future__ import annotations

from .acls import BRIDGES
from .client import LogClient, LogRecord, ensure_topics, record_crc32, stamped_crc32
from .kafka_python import LogChangedError
from .membership import Member, MemberSettings
from .producer import Done, LogProducer, Producer
from .topic_reader import NOTE_BYTES_MAX, Position, TopicReader, TopicRecord

__all__ = [
    "BRIDGES",
    "NOTE_BYTES_MAX",
    "Done",
    "LogChangedError",
    "LogClient",
    "LogProducer",
    "LogRecord",
    "Member",
    "MemberSettings",
    "Position",
    "Producer",
    "TopicReader",
    "TopicRecord",
    "ensure_topics",
    "record_crc32",
    "stamped_crc32",
]
