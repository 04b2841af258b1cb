"""The counters of a mapping, for the service's status."""

from dataclasses import dataclass

from edgewater.status.ingest import MappingEntry


@dataclass
class MappingCounters:
    """The counters of one mapping since the process started."""

    messages: int = 0
    rows: int = 0
    ignored: int = 0
    """The number of messages in which nothing is mapped."""
    dead_letters: int = 0
    dead_letters_dropped: int = 0
    """The number of undecodable messages that were discarded because there were more than RATE_MAX per second."""
    values_left_out: int = 0
    """The number of invalid values that were left out of otherwise valid messages."""
    redelivered: int = 0
    """The number of messages that the broker redelivered and that were recognized as duplicates."""
    times_of_receipt: int = 0
    """The number of rows that were stamped with the time of receipt, because their payload had no valid time."""
    last_message_at: float | None = None

    def to_entry(self, mapping: str) -> MappingEntry:
        return {
            "mapping": mapping,
            "messages": self.messages,
            "rows": self.rows,
            "ignored": self.ignored,
            "dead_letters": self.dead_letters,
            "dead_letters_dropped": self.dead_letters_dropped,
            "values_left_out": self.values_left_out,
            "redelivered": self.redelivered,
            "times_of_receipt": self.times_of_receipt,
            "last_message_at": self.last_message_at,
        }
