"""Decode third-party messages from MQTT, Kafka or HTTP by the rules of a mapping, and count and report the problems.

An undecodable message is encoded as a dead letter, a record with its payload and the reason, which the caller appends
to the log. Problems are reported through the `alarm` callback. It raises a service alert, which is a warning in the
service's status and has nothing to do with users' alarm rules.

A retained message, a last will and an availability message give rows like any other, but they come from the broker or a
gateway. They therefore do not count as signs that the device is online. Nor does an unchanged `last_seen`.

Guarantees: each message is counted. Its values are in the decoded items or in a dead letter, unless the mapping drops
them. Values that are left out of an otherwise valid message get a dead letter of their own (see
`decoding/partial_letters.py`).

Limits: dead letters beyond the rate of `dead_letter_encoder.py` are only counted. Each mapping raises at most one alert
per minute about values that it left out. It has at most one problem for each TimeFault, which ends TIME_PROBLEM_S after
the last such message, or when the mapping is edited. The problem of two names that share a device lasts until an edit,
because the decoder may look at each name only once.
"""

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from edgewater.errors import DecodeError, quote_value
from edgewater.protocol.fixed_phrases import PARTIAL_REASON_PREFIX, REFUSED_REASON_PREFIX
from edgewater.system.clock import Clock
from edgewater.text.plurals import count_of
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem, MessageDecoder, UniformItems
from stream_jobs.ingest.mappings.decoding.device_names import advise_on_collision, describe_twins
from stream_jobs.ingest.mappings.decoding.live_times import TimeFault
from stream_jobs.ingest.mappings.decoding.partial_letters import (
    DEVICE_PATH_PREFIX,
    describe_left_out,
    encode_partial_payload,
    fits_into_letter,
)
from stream_jobs.ingest.mappings.decoding.uniform_decoder import RunPart
from stream_jobs.ingest.mappings.definition.rules import Mapping

from .counters import MappingCounters
from .dead_letter_encoder import DeadLetterEncoder
from .decoders.batches import DecoderInput
from .decoding.ambiguous_numbers import AmbiguousNumber, find_in_item, find_in_uniform
from .decoding.availability import (
    AVAILABILITY_PAYLOADS,
    BRIDGE_EVENT_TOPIC_END,
    BRIDGE_STATE_TOPIC_END,
    STATE_TOPIC_ENDS,
    choose_state_parser,
    is_availability_topic,
    may_have_availability_topic,
    read_announced_name,
    read_bridge_state,
    read_online_state,
)
from .decoding.line_decoder import DecodedLines
from .enrolled_devices import Sender
from .formats.sparkplug_protobuf import encode_rebirth_request
from .liveness.activity import LAST_SEEN_FIELD, AvailabilityMessage, DeviceActivity, LastSeenTimes
from .liveness.offline_values import OfflineValues
from .liveness.sent_readings import SentReadings
from .owner_file import OwnerFile

TIME_PROBLEM_S = 7200.0
"""This is long enough for the problem of an hourly sender to last."""
_COLLISION_CAUSE = "shared-device"
_AMBIGUOUS_NUMBER_CAUSE = "ambiguous-number"
_TIME_ALARM_INTERVAL_S = 3600.0
_ALARM_INTERVAL_S = 60.0
_TOPIC_NOTE_INTERVAL_S = 60.0
"""A topic is noted again this often, because the list of devices may have dropped its device."""
_NOTED_TOPICS_MAX = 131_072
_NOTED_CHARACTERS_MAX = 256


class _LastingProblem(NamedTuple):
    text: str
    end_s: float


class MappingMessageHandler:
    """Decodes and counts the messages of one mapping."""

    def __init__(
        self,
        mapping: Mapping,
        payload_bytes_max: int,
        clock: Clock,
        alarm: Callable[[str], None],
        dead_letters: DeadLetterEncoder,
        on_devices_seen: Callable[[DeviceActivity], None],
        predecessor: MappingMessageHandler | None = None,
        *,
        sent_readings: SentReadings | None = None,
        owner_file: OwnerFile | None = None,
    ) -> None:
        """`on_devices_seen` is called with the devices that have sent data since its last call.

        A new version of a mapping shares the counters and Sparkplug's aliases with its `predecessor`.
        """
        self.mapping = mapping
        self.counts: MappingCounters = predecessor.counts if predecessor else MappingCounters()
        self.owner_file = owner_file or OwnerFile("", mapping.name, alarm, clock)
        if predecessor is not None and predecessor.mapping.name != mapping.name:
            self.owner_file.owners.verdicts.copy_mapping(predecessor.mapping.name, mapping.name)
        self.decoder = MessageDecoder(mapping, payload_bytes_max, owners=self.owner_file.owners)
        if predecessor is not None and predecessor.mapping.format == mapping.format:
            self.decoder.sparkplug = predecessor.decoder.sparkplug

        self._clock = clock
        self._alarm = alarm
        self._dead_letters = dead_letters
        self._on_devices_seen = on_devices_seen

        self._parse_state = choose_state_parser(mapping.format)
        self._sent_readings = sent_readings or SentReadings(None, alarm)
        self._offline_values = OfflineValues(self.decoder, self._sent_readings) if mapping.ends_offline else None
        self._last_seen: LastSeenTimes | None = None
        if any(rule.time == LAST_SEEN_FIELD for rule in mapping.rules):
            self._last_seen = LastSeenTimes()

        self._activity = DeviceActivity()
        self._notes_topics = not mapping.kafka or mapping.preset == "zigbee2mqtt"
        """Other keys of Kafka records say nothing about their devices, and there may be millions of them."""
        self._noted_topics: set[str] = set()
        self._topics_noted_until_s = 0.0
        self._reported_messages = self.counts.messages
        self._left_out_alarm_at_s = 0.0
        self._reported_times_of_receipt = self.counts.times_of_receipt
        self._time_alarm_at_s = 0.0
        self._problems: dict[str, _LastingProblem] = {}
        self._line_alarms_at_s: dict[str, float] = {}
        self._ambiguous_number: AmbiguousNumber | None = None
        """The first one since the last report. All rules have the keys that decide about it."""

        for warning in mapping.warnings:
            alarm(f"mapping {mapping.name}: {warning}")

    def list_decoder_inputs(self, messages: Iterable[tuple[str, bytes]]) -> list[DecoderInput]:
        """Return what the user's decoder must have decoded before these topics and payloads are handled."""
        decoder = self.mapping.payload_decoder
        if decoder is None:
            return []
        return [
            (decoder, payload)
            for topic, payload in messages
            if 0 < len(payload) <= self.decoder.payload_bytes_max and self._reads_payload(topic)
        ]

    def _reads_payload(self, topic: str) -> bool:
        if self.decoder.routes.get(topic) or self.mapping.rule_for(topic):
            return True
        is_bridge_topic = topic.endswith((BRIDGE_EVENT_TOPIC_END, BRIDGE_STATE_TOPIC_END))
        return is_bridge_topic and self.mapping.preset == "zigbee2mqtt"

    def handle(
        self,
        topic: str,
        payload: bytes,
        received_us: int,
        *,
        retained: bool = False,
        erased: Collection[str] = (),
        sender: Sender | None = None,
    ) -> tuple[list[DecodedItem], list[bytes]]:
        """Return the message's items, and dead letters for what is undecodable. Call `report_activity()` regularly.

        The items of the devices `erased` are left out. Those that `sender` may not write become a dead letter.
        """
        self.counts.messages += 1
        lines = None
        try:
            if self.mapping.format == "influx":
                lines = self.decoder.decode_lines(topic, payload, received_us)
                items = lines.items
            else:
                items = self.decoder.decode(topic, payload, received_us)
        except DecodeError as error:
            if erased and self.decoder.find_topic_device(topic) in erased:
                self.counts.ignored += 1
                return [], []
            letter = self.reject(topic, payload, str(error), received_us)
            return [], [] if letter is None else [letter]

        dead_letters: list[bytes | None] = []
        if sender is not None and (refused := sender.list_refused([item.device for item in items])):
            items, letter = self._refuse_devices(sender, refused, payload, items, lines, received_us)
            dead_letters.append(letter)
        elif lines is not None:
            dead_letters = self._keep_bad_lines(topic, lines, received_us)
        elif items and items[0].left_out:
            dead_letters.append(self.keep_left_out(topic, payload, items[0], received_us))

        if erased and items:
            items = self._drop_erased(items, erased)
            if not items:
                dead_letters = []

        if items:
            self.count_items(topic, payload, items, received_us, retained=retained)
        elif not dead_letters:
            self._note_without_items(topic, payload, received_us, retained=retained, erased=erased, sender=sender)
        if (
            self._offline_values is not None
            and (items or not dead_letters)
            and (ends := self._offline_values.follow_message(topic, payload, items, received_us, retained=retained))
        ):
            items += self._admit_ends(ends, erased, sender)
        if not items and not dead_letters:
            self.counts.ignored += 1

        if not dead_letters:
            return items, []
        return items, [letter for letter in dead_letters if letter is not None]

    def handle_tombstone(self, topic: str, received_us: int) -> tuple[list[DecodedItem], list[bytes]]:
        """Like `handle()`, for a Kafka record that deletes its key. Its row is no sign that the device is online."""
        self.counts.messages += 1
        try:
            item = self.decoder.decode_tombstone(topic, received_us)
        except DecodeError as error:
            letter = self.reject(topic, b"", str(error), received_us)
            return [], [] if letter is None else [letter]
        if item is None:
            self.counts.ignored += 1
            return [], []

        self.counts.rows += 1
        self._activity.indirect_rows[item.device] += 1
        self._report_name_collisions()
        return [item], []

    def _drop_erased(self, items: list[DecodedItem], erased: Collection[str]) -> list[DecodedItem]:
        for device in {item.device for item in items}.intersection(erased):
            self.decoder.forget_sender(device)
        return [item for item in items if item.device not in erased]

    def _refuse_devices(
        self,
        sender: Sender,
        refused: list[str],
        payload: bytes,
        items: list[DecodedItem],
        lines: DecodedLines | None,
        received_us: int,
    ) -> tuple[list[DecodedItem], bytes | None]:
        """Return the items that are stored all the same, and the dead letter for the others."""
        for device in refused:
            self.decoder.forget_sender(device)
        refused_devices = set(refused)
        allowed = [item for item in items if item.device not in refused_devices]
        paths = [f"{DEVICE_PATH_PREFIX}{device}" for device in refused]

        # A message with further problems is kept whole, because two letters for it could replay one value twice.
        has_problems = items[0].left_out or (lines is not None and (lines.rejected or lines.incomplete))
        if allowed and not has_problems and fits_into_letter(paths, payload):
            prefix = PARTIAL_REASON_PREFIX
            payload = encode_partial_payload(paths, payload)
        else:
            prefix = REFUSED_REASON_PREFIX
            allowed = []

        reason = sender.describe_refusal(refused[0])
        letter = self._dead_letters.encode(self.mapping.name, sender.topic, payload, reason, received_us, prefix=prefix)
        return allowed, self._count_dead_letter(letter)

    def end_values(self, topic: str, payload: bytes, items: list[DecodedItem], received_us: int) -> list[DecodedItem]:
        """Count and return the items that `ends_offline` adds to those of a message that the caller has decoded."""
        if self._offline_values is None:
            return []
        return self._admit_ends(self._offline_values.follow_message(topic, payload, items, received_us, retained=False))

    def _admit_ends(
        self, ends: list[DecodedItem], erased: Collection[str] = (), sender: Sender | None = None
    ) -> list[DecodedItem]:
        """Count and return the ends of the devices that may be written."""
        admitted = []
        for end in ends:
            # A message without items has not been checked yet.
            if end.device not in erased and not (sender is not None and sender.list_refused([end.device])):
                admitted.append(end)
                self._activity.indirect_rows[end.device] += end.rows
                self.counts.rows += end.rows
        return admitted

    def _keep_bad_lines(self, topic: str, decoded: DecodedLines, received_us: int) -> list[bytes | None]:
        dead_letters = [self.reject(topic, bad.payload, bad.reason, received_us) for bad in decoded.rejected]
        for line, item, place in decoded.incomplete:
            dead_letters.append(self.keep_left_out(topic, line, item, received_us, place))
        return dead_letters

    def reject(self, topic: str, payload: bytes, reason: str, received_us: int) -> bytes | None:
        """Count an undecodable message. Return its dead letter, or None if there are too many."""
        dead_letter = self._dead_letters.encode(self.mapping.name, topic, payload, reason, received_us)
        return self._count_dead_letter(dead_letter)

    def keep_left_out(
        self, topic: str, payload: bytes, item: DecodedItem, received_us: int, place: str = ""
    ) -> bytes | None:
        """Return the dead letter for the values that `item` lists as left out of `payload`.

        Return None if there are no such values, or too many dead letters. `place` is the start of the reason.
        """
        if not item.left_out_paths:
            return None
        dead_letter = self._dead_letters.encode(
            self.mapping.name,
            topic,
            encode_partial_payload(item.left_out_paths, payload),
            f"{place}{describe_left_out(item.left_out)}",
            received_us,
            prefix=PARTIAL_REASON_PREFIX,
        )
        return self._count_dead_letter(dead_letter)

    def _count_dead_letter(self, dead_letter: bytes | None) -> bytes | None:
        if dead_letter is None:
            self.counts.dead_letters_dropped += 1
        else:
            self.counts.dead_letters += 1
        return dead_letter

    def count_items(
        self, topic: str, payload: bytes, items: Sequence[DecodedItem], received_us: int, *, retained: bool = False
    ) -> None:
        """Count the rows and devices of a decoded message, and report its problems."""
        counts = self.counts
        is_direct = not (retained or payload in AVAILABILITY_PAYLOADS or is_availability_topic(topic))
        activity = self._activity
        last_seen = self._last_seen
        if not is_direct:
            self._note_indirect(topic, payload, items, received_us, retained=retained)
        if self._notes_topics and topic not in self._noted_topics:
            self._note_topics((topic, item.device) for item in items[:1])

        for item in items:
            is_live = is_direct
            if last_seen is not None and not item.time_received:
                is_live &= last_seen.update(item.device, item.time_us, activity)
            rows_by_device = activity.rows if is_live else activity.indirect_rows

            rows = item.rows
            counts.rows += rows
            rows_by_device[item.device] = rows_by_device.get(item.device, 0) + rows
            if item.time_received:
                counts.times_of_receipt += rows
            elif is_live:
                activity.clock_offsets_us[item.device] = item.time_us - received_us
            if item.left_out:
                self._report_skipped_values(topic, item.left_out)
            may_have_number = item.row or (item.texts and min(item.texts.values()) < "A")  # Words need no search.
            if may_have_number and self._ambiguous_number is None:
                self._ambiguous_number = find_in_item(self.mapping.rules[0], topic, item)

        if self.decoder.device_names.collisions or self.decoder.device_names.twins:
            self._report_name_collisions()

    def note_repeated(self, items: Sequence[DecodedItem]) -> None:
        """Take items that are not stored again for a sign of life, since their sender still works."""
        for item in items:
            self._activity.rows[item.device] += 0

    def _note_topics(self, topics_and_devices: Iterable[tuple[str, str]]) -> None:
        """Note what these topics say about their devices."""
        if len(self._noted_topics) >= _NOTED_TOPICS_MAX:
            self._noted_topics.clear()
        for topic, device in topics_and_devices:
            if topic in self._noted_topics or len(topic) > _NOTED_CHARACTERS_MAX:
                continue
            self._noted_topics.add(topic)
            if name := self.decoder.find_topic_name(topic, device):
                self._activity.topic_names.append((device, name))
            if self.mapping.preset == "zigbee2mqtt":
                self._activity.bridged_topics[device] = topic

    def _note_indirect(
        self, topic: str, payload: bytes, items: Sequence[DecodedItem], received_us: int, *, retained: bool
    ) -> None:
        devices = [item.device for item in items]
        if payload in AVAILABILITY_PAYLOADS or is_availability_topic(topic):
            self._note_availability(topic, payload, devices, received_us, retained=retained)
        else:
            self._activity.retained_us.update(dict.fromkeys(devices, received_us))

    def _note_without_items(
        self,
        topic: str,
        payload: bytes,
        received_us: int,
        *,
        retained: bool,
        erased: Collection[str],
        sender: Sender | None,
    ) -> None:
        """Note what a message that gives no rows says about the availability of devices."""
        if self.mapping.preset == "zigbee2mqtt" and topic.endswith(BRIDGE_EVENT_TOPIC_END) and not retained:
            self._note_announcement(topic, payload, received_us, sender)
        elif self.mapping.preset == "zigbee2mqtt" and topic.endswith(BRIDGE_STATE_TOPIC_END):
            self._note_bridge_state(topic, payload, received_us, retained=retained)
        elif self.decoder.sparkplug is None and topic.endswith(STATE_TOPIC_ENDS):
            # `fields` may drop the availability itself. In Sparkplug, a death without items is an outdated one.
            device = self.decoder.find_topic_device(topic)
            if device and device not in erased and not (sender is not None and sender.list_refused([device])):
                self._note_availability(topic, payload, [device], received_us, retained=retained)

    def _note_announcement(self, topic: str, payload: bytes, received_us: int, sender: Sender | None) -> None:
        """Zigbee2MQTT calls a plug offline only after ten minutes, so only this event shows a shorter power cut."""
        name = read_announced_name(payload, self._parse_state)
        if name is None:
            return

        device = self.decoder.find_topic_device(f"{topic.removesuffix(BRIDGE_EVENT_TOPIC_END)}/{name}")
        if device and not (sender is not None and sender.list_refused([device])):
            message = AvailabilityMessage(device, is_online=True, retained=False, is_cached=True)
            self._activity.add_known_availability(message, received_us)

    def _note_bridge_state(self, topic: str, payload: bytes, received_us: int, *, retained: bool) -> None:
        """Zigbee2MQTT has one last will. The availability of its devices stays online when it dies."""
        is_online = read_bridge_state(payload, self._parse_state)
        if is_online is not None or not payload:
            message = AvailabilityMessage(topic.removesuffix(BRIDGE_STATE_TOPIC_END), is_online, retained, False)
            self._activity.add_bridge_state(message, received_us)

    def _note_availability(
        self, topic: str, payload: bytes, devices: list[str], received_us: int, *, retained: bool
    ) -> None:
        is_online = read_online_state(topic, payload, self._parse_state)
        if is_online is None and payload:
            return
        for device in devices:
            message = AvailabilityMessage(device, is_online, retained, self.mapping.preset == "zigbee2mqtt")
            self._activity.add_availability(message, received_us)

    def on_connect(self) -> None:
        """Note a new connection to the source, before which messages may have been missed."""
        if self.decoder.sparkplug is not None:
            self.decoder.sparkplug.forget_aliases()

    def take_rebirth_request(self) -> tuple[str, bytes] | None:
        """Return the topic and payload to publish if the last message needs the births of its Sparkplug node."""
        nodes = self.decoder.sparkplug
        if nodes is None or not self.mapping.rebirth:
            return None

        topic = nodes.take_rebirth_topic(self._clock.monotonic_s())
        if topic is None:
            return None
        return topic, encode_rebirth_request(self._clock.time_us())

    def handle_array(
        self, topic: str, payload: bytes, received_us: int, sender: Sender | None = None
    ) -> UniformItems | None:
        """Decode an array of objects with the same layout. For any other message, return None; call `handle()` then."""
        if payload[:1] != b"[" or is_availability_topic(topic) or self._offline_values is not None:
            return None
        items = self.decoder.uniform.decode_array(topic, payload, received_us)
        if items is None or (sender is not None and sender.list_refused(items.devices)):
            return None
        self.count_uniform([topic], items, [received_us] * len(items.devices))
        return items

    def split_run(
        self, topics: Sequence[str], payloads: Sequence[bytes], received_us: Sequence[int]
    ) -> Iterator[RunPart]:
        """Yield the parts of a run. Call `count_uniform()` for each part's items, or `handle()` for its messages."""
        for part in self.decoder.uniform.decode_run(topics, payloads, received_us, self._may_tell_availability):
            yield part if part.items is None or not self._may_end_values(part.items) else RunPart(part.indexes)

    def _may_tell_availability(self, topic: str) -> bool:
        return is_availability_topic(topic) or (self._offline_values is not None and topic.endswith(STATE_TOPIC_ENDS))

    def _may_end_values(self, items: UniformItems) -> bool:
        return self._offline_values is not None and self._offline_values.may_end_values(items)

    def handle_uniform(
        self,
        topics: Sequence[str],
        payloads: Sequence[bytes],
        received_us: Sequence[int],
        add: Callable[[UniformItems], int],
    ) -> int:
        """Decode messages with the same layout at once and pass them to `add`, which returns how many it has taken.

        Return that number, or 0 if their layouts differ. The caller must call `handle()` for the others.
        """
        if may_have_availability_topic(topics, includes_status=self._offline_values is not None):
            return 0
        items = self.decoder.uniform.decode_records(topics, payloads, received_us)
        if items is None or self._may_end_values(items):
            return 0
        added = add(items)
        if added < len(topics):
            items = items.select(range(added))
        self.count_uniform(topics[:added], items, received_us[:added])
        return added

    def count_uniform(self, topics: Sequence[str], items: UniformItems, received_us: Sequence[int]) -> None:
        """Like `count_items()`, for one message on each topic. `received_us` has a time for each item."""
        self.counts.messages += len(topics)
        self.counts.rows += items.rows_per_item * len(items.devices)
        self.counts.times_of_receipt += items.rows_per_item * len(items.untimed)

        if self._offline_values is not None:
            self._offline_values.follow_uniform(items, received_us)
        if self._notes_topics and not self._noted_topics.issuperset(topics):
            self._note_topics(zip(topics, items.devices, strict=False))
        self._activity.add_uniform(items, received_us, self._last_seen)
        if (items.texts or items.has_odd_cells) and self._ambiguous_number is None:
            self._ambiguous_number = find_in_uniform(self.mapping.rules[0], topics, items)
        self._report_name_collisions()

    def report_activity(self) -> None:
        """Update the time of the last message, and report the devices seen since the last call."""
        if self.counts.messages != self._reported_messages:
            self._reported_messages = self.counts.messages
            self.counts.last_message_at = self._clock.time_us() / 1e6
            self._report_devices()
            self._renew_time_problems()
            self._report_unread_times()
            self._report_line_warnings()
            if self._ambiguous_number is not None:
                self.note_problem(_AMBIGUOUS_NUMBER_CAUSE, self._ambiguous_number.describe())
                self._ambiguous_number = None

    def report_late_activity(self) -> None:
        """Report the devices that a replaced handler has seen. Its successor reports what the counters show."""
        if self._activity != DeviceActivity():
            self._report_devices()

    def _report_devices(self) -> None:
        self._sent_readings.save()
        self._activity.mapping = self.mapping.name
        self._on_devices_seen(self._activity)
        self._activity = DeviceActivity()

        if (now_s := self._clock.monotonic_s()) >= self._topics_noted_until_s:
            self._topics_noted_until_s = now_s + _TOPIC_NOTE_INTERVAL_S
            self._noted_topics.clear()

    def _report_line_warnings(self) -> None:
        """Raise an alert for each kind of problem in line protocol, at most once an hour."""
        warnings = self.decoder.lines.warnings
        now_s = self._clock.monotonic_s()
        for kind, warning in warnings.items():
            if now_s >= self._line_alarms_at_s.get(kind, 0.0):
                self._line_alarms_at_s[kind] = now_s + _TIME_ALARM_INTERVAL_S
                self._alarm(f"mapping {self.mapping.name}: {warning}")
        warnings.clear()

    def _renew_time_problems(self) -> None:
        """Start or prolong the problems that the decoder has found."""
        end_s = self._clock.monotonic_s() + TIME_PROBLEM_S
        while self.decoder.time_problems:
            fault, problem = self.decoder.time_problems.popitem()
            self._renew_problem(fault.value, problem.describe(), end_s)
            if fault is TimeFault.UNREADABLE:
                self._reported_times_of_receipt = self.counts.times_of_receipt  # The problem explains these rows.

    def note_problem(self, cause: str, text: str) -> None:
        """Start or prolong a problem that the source has found in the messages."""
        self._renew_problem(cause, text, self._clock.monotonic_s() + TIME_PROBLEM_S)

    def _renew_problem(self, cause: str, text: str, end_s: float) -> None:
        """Start or prolong a problem, which keeps its first text while it lasts."""
        text = self.list_problems().get(cause, text)
        # The status is read in another thread than that of a Kafka topic, so the dict is replaced.
        self._problems = {**self._problems, cause: _LastingProblem(text, end_s)}

    def list_problems(self) -> dict[str, str]:
        """Return the text of each current problem with the messages, by its cause."""
        now_s = self._clock.monotonic_s()
        return {cause: problem.text for cause, problem in self._problems.items() if now_s < problem.end_s}

    def _report_unread_times(self) -> None:
        """Raise an alert, at most once an hour, if the user has named a time field and rows did not get its time."""
        rows = self.counts.times_of_receipt - self._reported_times_of_receipt
        now_s = self._clock.monotonic_s()
        if rows and now_s >= self._time_alarm_at_s and self.mapping.expects_times:
            self._reported_times_of_receipt = self.counts.times_of_receipt
            self._time_alarm_at_s = now_s + _TIME_ALARM_INTERVAL_S
            self._alarm(
                f"mapping {self.mapping.name}: {count_of(rows, 'row')} got the time of receipt, because the field that "
                "`time` names is missing or has no time from 2000 to 2099; `edgewater mapping check` shows why"
            )

    def _report_skipped_values(self, topic: str, reasons: tuple[str, ...]) -> None:
        """Count the invalid values that were left out of a message, and raise an alert at most once a minute."""
        self.counts.values_left_out += len(reasons)
        now_s = self._clock.monotonic_s()
        if now_s >= self._left_out_alarm_at_s:
            self._left_out_alarm_at_s = now_s + _ALARM_INTERVAL_S
            self._alarm(f"mapping {self.mapping.name}: a value on {quote_value(topic)} is left out: {reasons[0]}")

    def _report_name_collisions(self) -> None:
        names = self.decoder.device_names
        for device, (first, second) in names.collisions.items():
            both = f"{quote_value(first)} and {quote_value(second)}"
            advice = advise_on_collision(device)
            if self.mapping.kafka and not self.mapping.preset and not self.mapping.rules[0].device.fields:
                advice = "remove `device` to give each whole key its own device, which renames this one"
            self._alarm(f"mapping {self.mapping.name}: {both} are both the device {device}; {advice}")
            self._renew_problem(_COLLISION_CAUSE, f"stores {both} as one device, {device}; {advice}", math.inf)
        for device, twin in names.twins.items():
            self._alarm(f"mapping {self.mapping.name}: {describe_twins(device, twin)}")
        names.collisions.clear()
        names.twins.clear()
