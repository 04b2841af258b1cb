"""Read line protocol, InfluxDB's annotated CSV or recorded payloads through a mapping, as a `RowSource`.

Guarantees: a message gives the devices, names and values that it would give live. Its time is its own, however old,
and a message without one is rejected. So is a local time that does not exist.

Limits: a recording is decoded once more for its plan if the mapping has a zone, or twice if a series runs backwards.
"""

import dataclasses
import hashlib
import json
import re
from collections.abc import Iterator
from pathlib import Path

import msgspec

from edgewater.errors import DecodeError, SettingsError, StopError, quote_value
from edgewater.file_formats import Answer, FileBatch, FileOptions, FilePosition, Plan, Question
from edgewater.file_formats.plan import TableFormat, TimePlan
from edgewater.file_formats.planning.encoding_question import ask_about_encoding
from edgewater.file_formats.reading.compression import FileType, detect_file_type
from edgewater.file_formats.reading.encodings import DEFAULT_ENCODING
from edgewater.file_formats.reading.row_source import BatchBuilder, build_source_plan, require_readings
from edgewater.file_formats.reading.text_lines import is_line_protocol, read_first_line, read_lines
from edgewater.protocol.streams import READINGS
from edgewater.protocol.time_units import TIME_UNITS, TimeUnit, guess_time_unit
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import suggest_name
from edgewater.settings.toml_file import TomlFile
from edgewater.system.zone_offsets import describe_skipped_time
from edgewater.text.plurals import count_of
from stream_jobs.ingest.mappings.decoders.batches import load_decoders
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem, MessageDecoder
from stream_jobs.ingest.mappings.decoding.device_owners import DeviceOwners
from stream_jobs.ingest.mappings.decoding.line_decoder import UNTIMED
from stream_jobs.ingest.mappings.decoding.spellings import TextFields
from stream_jobs.ingest.mappings.definition.config import load_mappings, parse_mappings
from stream_jobs.ingest.mappings.definition.mapping_files import list_decoder_files, list_schema_files
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.owner_file import find_run_dir, read_owners
from stream_jobs.ingest.mappings.settings import MappingSettings

from .annotated_csv import is_annotated_header, read_annotated_csv
from .messages import Message, find_timestamps, read_line_protocol, read_recording
from .recording_times import DecodedMessage, RecordingTimes, plan_local_times

_LINE_PROTOCOL = "line protocol"
_ANNOTATED_CSV = "annotated CSV"
_RECORDING = "recorded messages"
_BINARY_FORMATS = ("msgpack", "cbor", "sparkplug", "avro", "protobuf", "int32", "int64")
_TOPIC_LEVEL = re.compile(r"\{[-\d:]")
_NEVER_RECEIVED_US = -(1 << 101)
"""No time that is relative to this one is valid, as those of SenML can be."""
_NOTES_MAX = 5


def open_mapped_file(path: Path, config: Path, name: str, topic: str) -> MappedFile:
    """Return the file as the mapping `name` in the settings file `config` reads it. `topic` may be empty."""
    mappings = {mapping.name: mapping for mapping in load_mappings(config)}
    if name not in mappings:
        raise SettingsError(f"{config} has no mapping {quote_value(name)}; {suggest_name(name, [*mappings], 'it has')}")
    mapping = mappings[name]
    if mapping.stream != READINGS:
        raise SettingsError(f"mapping {name} writes the stream {mapping.stream}, and only readings can be imported")

    table = next(table for table in TomlFile.read(config).tables["mappings"] if table["name"] == name)
    load_decoders(mapping.decoders)
    tables = {"mappings": [table]}
    files = [*list_decoder_files(tables, config.parent), *list_schema_files(tables, config.parent)]
    versions = [hashlib.sha256(file.read_bytes()).hexdigest() for file in files]
    # The table may have passwords, so only its digest is stored.
    digest = hashlib.sha256(json.dumps([table, topic, *versions], sort_keys=True, default=str).encode()).hexdigest()
    settings = load_settings(MappingSettings, "mapping", file=config)
    owners = read_owners(find_run_dir(settings.run_dir, config))
    return MappedFile(path, mapping, f"mapping {name} {digest}", topic, settings.payload_bytes_max, owners=owners)


def open_line_protocol(path: Path, device_tag: str, texts: tuple[str, ...] = ()) -> MappedFile:
    """Return a file of line protocol for which there is no mapping.

    `device_tag` may name each point's device, and `texts` are the fields to store only as text.
    """
    template = json.dumps(f"{{field:tags.{device_tag}}}" if device_tag else "file", ensure_ascii=False)
    text = f'[[mappings]]\nname = "import"\ntopic = "import"\nformat = "influx"\ndevice = {template}\n'
    texts_key = f"\ntexts = {json.dumps(sorted(set(texts)), ensure_ascii=False)}" if texts else ""
    (mapping,) = parse_mappings(Path("--texts" if texts else "--device-column"), text + texts_key)
    definition = f"{_LINE_PROTOCOL} {device_tag}{texts_key}"
    return MappedFile(path, mapping, definition, "", MappingSettings.payload_bytes_max, names_devices=bool(device_tag))


class MappedFile:
    """A file and the mapping that decodes it. An equal `definition` gives the same rows for the same bytes."""

    def __init__(
        self,
        path: Path,
        mapping: Mapping,
        definition: str,
        topic: str,
        payload_bytes_max: int,
        *,
        names_devices: bool = True,
        owners: DeviceOwners | None = None,
    ) -> None:
        self.definition = definition
        self._has_mapping = not definition.startswith(_LINE_PROTOCOL)
        self._path = path
        self._is_topic_given = bool(topic)
        self._topic = topic or re.sub(r"[+#]", "", mapping.topics[0])
        self._names_devices = names_devices
        self._owners = owners or DeviceOwners()
        # A recording has no time of receipt, which could replace a time or tell what it means.
        rules = tuple(
            dataclasses.replace(
                rule, keeps_old_times=True, project_zone="", ignores_bare_times=False, finds_own_time=False
            )
            for rule in mapping.rules
        )
        # The file keeps the messages in which nothing is mapped, and a note counts them.
        self._mapping = dataclasses.replace(mapping, rules=rules, skip_unmatched=True)
        self._payload_bytes_max = payload_bytes_max
        self._timezone = mapping.rules[0].timezone
        self._shares_device_clock = not any(
            rule.reading.fields or (rule.prefix and rule.prefix.fields) for rule in rules
        )
        self._precision = ""
        """The unit of the timestamps if the file is line protocol, and otherwise empty."""
        self._start_reading(TimePlan(indexes=()))

    def _start_reading(self, time: TimePlan) -> None:
        self._times = RecordingTimes(self._timezone, time, shares_device_clock=self._shares_device_clock)
        self._decoder = MessageDecoder(self._mapping, self._payload_bytes_max, owners=self._owners)
        self._unmapped = 0
        self._first_unmapped = 0
        texts = None if self._has_mapping else self._mapping.rules[0].texts
        self._unused_texts = {entry: TextFields([entry]) for entry in texts.entries} if texts else {}

    def plan(self, options: FileOptions) -> Plan | Question:
        """Return how the file is read, or a question about its text or times. Raise StopError if it is unreadable."""
        content = detect_file_type(self._path)
        if content.kind != "text":
            raise StopError(f"{self._path} is a table, and a mapping reads messages; import it without --mapping")

        encoding = options.encoding or DEFAULT_ENCODING
        if question := ask_about_encoding(self._path, content, encoding):
            return question

        kind = self._detect_kind(read_first_line(self._path, content, encoding))
        self._check_options(options, kind)
        if kind != _RECORDING:
            self._check_topic()

        table = TableFormat(format=kind, packed=content.packed, member=content.member, encoding=encoding)
        plan = build_source_plan(self.definition, table, names_devices=self._names_devices)
        line_count, notes = _survey_lines(self._read_lines(table))
        # Other mappings take other topics of a recording, so their imports are no corrections of this one.
        part = self._mapping.name if kind == _RECORDING else ""
        plan = msgspec.structs.replace(plan, source_part=part, row_count=line_count, notes=notes)
        if kind == _LINE_PROTOCOL:
            return self._plan_time_unit(plan, options.time_unit)
        if kind == _RECORDING and self._timezone != "UTC":
            time = plan_local_times(
                self._timezone, lambda: self._decode_recording(plan), shares_device_clock=self._shares_device_clock
            )
            return msgspec.structs.replace(plan, time=time)
        return plan

    def _detect_kind(self, first_line: str) -> str:
        is_csv = is_annotated_header(first_line)
        if self._mapping.format != "influx" and self._mapping.preset != "telegraf":
            if is_csv or is_line_protocol(first_line):
                raise StopError(f'{self._path} is from InfluxDB, and needs a mapping with format = "influx"')
            return _RECORDING
        if is_csv:
            return _ANNOTATED_CSV

        payload = first_line.partition(" ")[2]
        has_topic = first_line.startswith("{") or payload.startswith(("{", "[")) or is_line_protocol(payload)
        return _RECORDING if has_topic and not is_line_protocol(first_line) else _LINE_PROTOCOL

    def _check_options(self, options: FileOptions, kind: str) -> None:
        """Raise SettingsError for an option that would have no effect."""
        allowed = ["encoding", "time_unit"] if kind == _LINE_PROTOCOL else ["encoding"]
        if not self._has_mapping:
            allowed += ["device_column", "texts"]
        elif options.texts:
            raise SettingsError(
                f"--texts does not apply to --mapping; add the key texts to mapping {self._mapping.name}"
            )
        useless = [name for name, value in msgspec.structs.asdict(options).items() if value and name not in allowed]
        if self._is_topic_given and kind == _RECORDING:
            useless.append("topic")
        if useless:
            raise SettingsError(f"--{useless[0].replace('_', '-')} does not apply to {kind}; leave it out")
        if options.time_unit not in ("", *TIME_UNITS):
            raise SettingsError(f"--time-unit is {quote_value(options.time_unit)}; choose from {', '.join(TIME_UNITS)}")

    def _check_topic(self) -> None:
        """Check the topic for points. The default, which comes from the first filter, must not affect names."""
        mapping = self._mapping
        is_open = not self._is_topic_given and mapping.topics != (self._topic,)
        templates = [template for rule in mapping.rules for template in (rule.device, rule.reading, rule.prefix)]
        if is_open and any(template and _TOPIC_LEVEL.search(template.text) for template in templates):
            raise SettingsError(
                f"mapping {mapping.name} takes names from the topic, and the file has none; give the topic of the "
                "live messages with --topic"
            )
        if mapping.rule_for(self._topic) is None:
            raise SettingsError(f"mapping {mapping.name} does not take the topic {self._topic}; give another --topic")

    def _plan_time_unit(self, plan: Plan, unit: str) -> Plan | Question:
        """Add the unit of the timestamps, which follows from their size unless it is given."""
        notes = plan.notes
        # InfluxDB 1 marks its exports, which are always in nanoseconds.
        if not unit and next(self._read_lines(plan.table), "").startswith("# INFLUXDB EXPORT"):
            unit = "ns"

        if not unit:
            examples: dict[TimeUnit, str] = {}
            for line, timestamp in find_timestamps(self._read_lines(plan.table)):
                if (guess := guess_time_unit(timestamp)) not in examples:
                    examples[guess] = f"line {line} has {timestamp}"
            if len(examples) > 1:
                return _ask_for_time_unit(examples)
            unit = guess = next(iter(examples), "ns")
            if guess != "ns":
                notes += (f"the timestamps are taken as {TIME_UNITS[guess]} (--time-unit)",)
        return msgspec.structs.replace(plan, time=msgspec.structs.replace(plan.time, unit=unit), notes=notes)

    def _decode_recording(self, plan: Plan) -> Iterator[DecodedMessage]:
        self._start_reading(plan.time)
        for message in self._read_messages(plan):
            try:
                yield DecodedMessage(message.line, message.topic, self._decode(message, BatchBuilder()))
            except DecodeError:
                continue  # `read_batches()` reports it.

    def read_batches(self, plan: Plan, after: FilePosition) -> Iterator[FileBatch]:
        batches = self._build_batches(plan, after.line)
        if after.line:
            return batches  # The rest of a resumed import need not have readings.
        advice = "check the mapping" if self._has_mapping else "if it is a table, give its --header-line"
        return require_readings(batches, f"{advice}, or state the file's rows with --sql")

    def _read_lines(self, table: TableFormat) -> Iterator[str]:
        return read_lines(self._path, FileType("text", table.packed, table.member, table.extent), table.encoding)

    def _read_messages(self, plan: Plan) -> Iterator[Message]:
        table = plan.table
        lines = self._read_lines(table)
        if table.format == _LINE_PROTOCOL:
            return read_line_protocol(lines)
        if table.format == _ANNOTATED_CSV:
            return read_annotated_csv(lines)
        return read_recording(lines, is_hex=self._mapping.format in (*_BINARY_FORMATS, *self._mapping.decoders))

    def _build_batches(self, plan: Plan, after_line: int) -> Iterator[FileBatch]:
        self._start_reading(plan.time)
        self._precision = plan.time.unit if plan.table.format == _LINE_PROTOCOL else ""
        builder = BatchBuilder()
        line = after_line

        for message in self._read_messages(plan):
            if message.line <= after_line:
                if message.topic:
                    # Sparkplug's aliases and the repeated hour in autumn depend on earlier messages.
                    self._add_message(message, BatchBuilder())
                    self._unmapped = 0
                continue

            # The last batch must have the last message, because that may be half written.
            if builder.is_full:
                yield builder.flush(line)
            self._add_message(message, builder)
            line = message.line
        yield builder.flush(line)

    def _add_message(self, message: Message, builder: BatchBuilder) -> None:
        try:
            items = self._decode(message, builder)
        except DecodeError as error:
            builder.reject(message.line, message.text, str(error))
            return

        if not items:
            if not self._unmapped:
                self._first_unmapped = message.line
            self._unmapped += 1
            return

        builder.rows += 1
        for item, time_us in zip(items, self._times.resolve_message(message.topic, items), strict=True):
            if item.dst_time and item.dst_time.is_skipped:
                builder.reject(
                    message.line, message.text, describe_skipped_time(item.dst_time.local_us, self._timezone)
                )
                continue

            device = item.device if self._names_devices else None
            for name, number in item.readings.items():
                builder.add(device, time_us, name, number)
            for name, text in item.texts.items():
                builder.add(device, time_us, name, text)
                if self._unused_texts:
                    self._mark_used_texts(name)
            if item.left_out:
                builder.reject(message.line, message.text, f"a value is left out: {item.left_out[0]}")

    def _mark_used_texts(self, name: str) -> None:
        """Forget the values of `--texts` that name this reading, or the field with which its name ends."""
        endings = [name[dot.end() :] for dot in re.finditer(r"\.", name)]
        for entry, fields in [*self._unused_texts.items()]:
            if fields.covers(name, endings):
                del self._unused_texts[entry]

    def _decode(self, message: Message, builder: BatchBuilder) -> list[DecodedItem]:
        """Return the message's items, or raise DecodeError. Single bad lines of a message go to `builder`."""
        if message.error:
            raise DecodeError(message.error)

        lines = self._decoder.lines
        if message.point is not None:
            return lines.decode_point(self._topic, message.point, message.time_us)
        if self._precision:
            return lines.decode_line(self._topic, message.payload, self._precision, _NEVER_RECEIVED_US)

        if self._mapping.format == "influx":
            items, rejected, _ = self._decoder.decode_lines(message.topic, message.payload, _NEVER_RECEIVED_US)
            if rejected and not items:
                raise rejected[0].error
            for bad in rejected:
                text = bad.payload.decode("utf-8", "surrogateescape")
                builder.reject(message.line, f"{message.topic} {text}", bad.reason)
            return items

        items = self._decoder.decode(message.topic, message.payload, _NEVER_RECEIVED_US)
        for item in items:
            if item.time_received:
                raise DecodeError(UNTIMED)
        return items

    def list_notes(self) -> list[str]:
        collisions = [*self._decoder.device_names.collisions.items()][:_NOTES_MAX]
        notes = [
            f"{quote_value(first)} and {quote_value(second)} are both the device {device}"
            for device, (first, second) in collisions
        ]
        notes += self._decoder.lines.warnings.values()
        if self._times.is_doubtful:
            notes.append("a series steps back several times in autumn's repeated hour, so its times may be an hour off")
        notes += [f"--texts: none of the lines read has a field {quote_value(entry)}" for entry in self._unused_texts]
        if self._unmapped:
            count = count_of(self._unmapped, "message")
            notes.append(f"nothing is mapped in {count}; the first is at line {self._first_unmapped}")
        return notes


def _survey_lines(lines: Iterator[str]) -> tuple[int, tuple[str, ...]]:
    """Return the number of lines, and a note if `influx_inspect export` has joined several databases in them."""
    contexts: dict[str, str] = {}
    notes: tuple[str, ...] = ()
    count = 0
    for line in lines:
        count += 1
        if line.startswith(("# CONTEXT-DATABASE:", "# CONTEXT-RETENTION-POLICY:")):
            kind, _, name = line.strip().partition(":")
            if contexts.setdefault(kind, name) != name:
                names = f"{quote_value(contexts[kind])} and {quote_value(name)}"
                notes = (f"the points of several databases or retention policies are merged, such as {names}",)
    return count, notes


def _ask_for_time_unit(examples: dict[TimeUnit, str]) -> Question:
    answers = [
        Answer(option=f"--time-unit {unit}", field="time_unit", value=unit, meaning=f"all are {TIME_UNITS[unit]}")
        for unit in reversed(TIME_UNITS)
        if unit in examples
    ]
    subject = f"its timestamps differ in size: {', '.join(examples.values())}; InfluxDB exports nanoseconds"
    return Question(subject=subject, answers=tuple(answers))
