"""Edgewater's client for the message log: topic setup, shard tables, appends and reads.

This is the only package that imports kafka-python's clients. It works the same with the embedded log and with Apache
Kafka. Errors are named after what the caller must do: RetryError if the log is temporarily unavailable, StopError if an
operator has to intervene, and LogChangedError if the state in memory no longer matches the log.

Guarantees: appends are idempotent and acknowledged by all in-sync replicas (acks=all). A failed append may still be in
the log or appear there later, which deduplication makes harmless. The offsets returned here cover only durable records.

Limits: every call has a timeout. A record has at most LOG_RECORD_BYTES_MAX bytes, and one of a checkpoint the
connection's `record_bytes_max`. The caller must limit the appends in flight, because kafka-python does not.
"""

from .acls import ALARMS_GROUP, BRIDGE_GROUP, WORKER_GROUP, get_consumer_group
from .client import LogClient, LogRecord, add_time_to_crc32, ensure_topics, record_crc32
from .kafka_python import LogChangedError, MessageTooLargeError
from .membership import Assignor, GroupAssignment, GroupMembership, MemberSettings
from .producer import AppendCallback, KeyedValue, LogProducer, Producer, RunCallback
from .topic_reader import OFFSET_METADATA_BYTES_MAX, SourceOffset, TopicReader, TopicRecord

__all__ = [
    "ALARMS_GROUP",
    "BRIDGE_GROUP",
    "OFFSET_METADATA_BYTES_MAX",
    "WORKER_GROUP",
    "AppendCallback",
    "Assignor",
    "GroupAssignment",
    "GroupMembership",
    "KeyedValue",
    "LogChangedError",
    "LogClient",
    "LogProducer",
    "LogRecord",
    "MemberSettings",
    "MessageTooLargeError",
    "Producer",
    "RunCallback",
    "SourceOffset",
    "TopicReader",
    "TopicRecord",
    "add_time_to_crc32",
    "ensure_topics",
    "get_consumer_group",
    "record_crc32",
]
