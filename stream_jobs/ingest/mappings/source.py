"""The interface between the mapping service and its sources: MQTT, Kafka and HTTP."""

# ruff: noqa: ARG002 - the defaults ignore what the subclasses need

import enum
import math
import select
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Protocol

import msgspec

from edgewater.status.ingest import MappingEntry, MappingStatus
from edgewater.system.clock import Clock

from .definition.rules import Mapping
from .enrolled_devices import Enrollment
from .message_handler import MappingMessageHandler
from .outbox.outbox import Outbox
from .settings import MappingSettings
from .subscription_record import SubscriptionRecord
from .writing.append_queue import EncodedRecord
from .writing.collector import BatchCollector
from .writing.log_writer import MappingLogWriter
from .writing.quiet_rhythm import QuietRhythm

Turn = Callable[[dict[int, int]], None]
"""Decodes a bounded part of one input. It gets the events of `poll` by file descriptor."""


class Role(enum.Enum):
    OWNER = "owner"
    STANDBY = "standby"
    UNDECIDED = "undecided"
    """The service has not heard from the group yet, or has lost it."""


@dataclass(slots=True, kw_only=True)
class SourceContext:
    """The parts of the service that its sources use."""

    settings: MappingSettings
    clock: Clock
    alert: Callable[[str], None]
    record_alert: Callable[[str], None]
    """Like `alert`, for a problem that is logged already."""
    collector: BatchCollector
    rhythm: QuietRhythm
    log_writer: MappingLogWriter
    outbox: Outbox | None
    flush_journaled: Callable[[], None]
    enrollment: Enrollment | None = None
    closed_totals: MappingStatus = field(default_factory=MappingStatus)
    """The counts of closed connections. Each status starts from them, so that its totals never fall."""

    def queue_dead_letter(self, letter: EncodedRecord) -> None:
        """Queue a dead letter for the log, and let its message wait until it is durable."""
        if letter.taken is not None:
            letter.taken.left += 1
        self.log_writer.put(letter)

    def has_capacity(self) -> bool:
        return self.collector.bytes + self.log_writer.bytes < self.settings.in_flight_bytes_max


class SourceThread(Protocol):
    failure: BaseException | None

    @property
    def is_starting(self) -> bool: ...


class SourceInput(msgspec.Struct, frozen=True):
    """The addresses and tokens from which a mapping reads. `sessions` has a record for each broker."""

    brokers: Sequence[str] = ()
    tokens: Sequence[str] = ()
    links: Sequence[str] = ()
    sessions: dict[str, SubscriptionRecord] = {}


class MappingSource:
    """Runs all mappings of one kind. Only the main loop calls it, and a subclass overrides what it needs."""

    relay_address: tuple[str, int] | None = None
    is_closed = False
    """True once the source has released its port, and must be created again for a new mapping."""

    def __init__(self, context: SourceContext) -> None:
        self._context = context
        self.handlers: dict[str, MappingMessageHandler] = {}

    # Mappings

    def prepare(self, mappings: Sequence[Mapping]) -> None:
        """Do the part of `set_handlers()` that can fail. Raise SettingsError or StopError, and change nothing."""

    def set_handlers(self, handlers: dict[str, MappingMessageHandler], earlier_names: dict[str, str]) -> None:
        """Run these mappings from now on. `earlier_names` has the name of the running one that each continues."""
        raise NotImplementedError

    def set_roles(self, roles: dict[str, Role]) -> None:
        """Run only the mappings that this service owns."""
        raise NotImplementedError

    def is_draining(self) -> bool:
        """Return True while an input of an earlier mapping is still open."""
        raise NotImplementedError

    def list_threads(self) -> Sequence[SourceThread]:
        """Return the threads of the current mappings. Only a thread can tell whether its mapping can run."""
        return ()

    # The event loop

    def tick(self, now_s: float, drain_deadline_s: float) -> None:
        """Close the inputs that are drained or past the deadline, and start new ones."""

    def keep_connected(self, now_s: float, *, is_cut_off: bool) -> None:
        """Connect for the roles just elected. A service that `is_cut_off` opens none that a partner may have."""

    def is_steady(self) -> bool:
        """Return True if nothing waits for the next tick."""
        return True

    def register(self, poll: select.poll, now_s: float) -> bool:
        """Register the sockets, and return True if there is work to do without waiting for them."""
        return False

    def is_flooded(self) -> bool:
        """Return True if it is cheaper to let messages accumulate than to wake up for each."""
        return False

    def list_turns(self) -> list[Turn]:
        return []

    def get_flush_due_s(self) -> float:
        return math.inf

    def on_flush(self, now_s: float) -> None:
        """Record that all rows were flushed, which another source may have caused."""

    def has_backlog(self) -> bool:
        """Return True if full batches should wait for the rows of the next turns."""
        return False

    def on_durable(self) -> None:
        """Record that the log has accepted an entry of the shared writer."""

    def acknowledge(self) -> None:
        """Acknowledge the messages whose rows are durable, and report their devices."""

    # Shutdown

    def stop(self) -> None:
        """Accept no further input, without waiting."""

    def decode_accepted(self) -> bool:
        """Decode a part of what was accepted before `stop()`. Return False if there is nothing left."""
        return False

    def send_acknowledgements(self) -> None:
        """Send what `acknowledge()` has left for the next turn."""

    def close(self) -> None:
        """Close all inputs. What is not durable yet stays unacknowledged."""

    # Status

    def is_ready(self, name: str) -> bool:
        return True

    def list_log_writers(self) -> list[MappingLogWriter]:
        """Return the running writers other than the shared one."""
        return []

    def add_to_entry(self, entry: MappingEntry) -> None:
        """Add a mapping's own fields to its entry, and its `outage` unless that is only the shared writer's."""

    def add_to_status(self, status: MappingStatus) -> None:
        """Add the fields that do not belong to one mapping."""

    def list_problems(self) -> list[str]:
        return []

    # Standby

    def describe_input(self, mapping: Mapping) -> SourceInput:
        raise NotImplementedError

    def check_links(self, elected: Collection[str], *, has_partner: bool) -> set[str]:
        """Return the `SourceInput.links` of the `elected` mappings that do not work."""
        return set()

    def follow_owner(self, name: str, sessions: dict[str, SubscriptionRecord]) -> None:
        """Prepare a standby to continue the owner's `SourceInput.sessions`."""

    def set_relay(self, owner: tuple[str, int] | None, partner_hosts: frozenset[str]) -> None:
        """Pass connections on to the `relay_address` of their owner, and accept those that partners pass on."""


def combine_states(states: list[str]) -> str:
    if len(set(states)) == 1:
        return states[0]
    return f"{states.count('connected')} of {len(states)} connected"
