"""Tests that `edgewater dead-letters replay` either writes a dead letter's rows exactly once or keeps it."""

import re
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa
import pytest
from confluent_kafka.serialization import MessageField

import lake
from edgewater.cli import main as cli
from edgewater.errors import RejectError
from edgewater.limits import EPOCH_FORGET_AFTER_S
from edgewater.protocol.dead_letter_records import RecordOrigin, add_origin, encode_dead_letter
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.fixed_phrases import describe_line
from edgewater.protocol.wire import encode_close
from edgewater.system.clock import ManualClock
from edgewater_server.brokers.mqtt_broker.enrollment_list import EnrollmentList
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from lake.commits import open_commits
from lake.tables.aggregate import add_minutes
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.enrolled_devices import ENROLLMENT_FILE, EnrollmentFile
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.stack_journal import JOURNAL_FOLDER
from stream_jobs.jobs.append_buffer import AppendBuffer
from stream_jobs.jobs.default_job import earlier_steps
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.loader import load_job
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_micro_batch
from tests.support.data.decoders import FORMAT, pack, write_decoder
from tests.support.data.kafka_runs import Run, Topic
from tests.support.data.keyed_steps import catch_up, start_steps
from tests.support.data.mapped_rows import make_decoder
from tests.support.data.serializers import create_avro_writer, create_protobuf_writer, record_schema
from tests.support.fakes.worker_fakes import ALL_MINE, COUNTING_JOB, NOW_US, epoch, readings_message, records_of
from tests.support.services.schema_registry import FakeRegistry

_JOB = """
import pyarrow.compute as pc
from edgewater import Job

job = Job("alerts")

@job.step(stream="readings", table="alerts")
def high(rows):
    return rows.filter(pc.greater(rows["value"], {limit})).select(["device", "seq", "value"])

@job.step(stream="readings", table="seen")
def seen(rows):
    return rows.select(["device", "seq"])
"""
_MAPPINGS = """
[[mappings]]
name = "plugs"
topic = "tele/+/SENSOR"
device = "{1}"
"""


class World:
    """A directory with a lake that is filled by workers' micro-batches."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.lake = lake.open(folder / "lake", create=True)

    def land(self, records: Sequence[ConsumedRecord], *jobs: Job) -> None:
        """Write messages as each job's worker would, in one transaction per job."""
        for job in jobs:
            result = process_micro_batch(
                job, {0: PartitionDedup(0, ALL_MINE)}, {0: records}, PhaseTimer(), AppendBuffer(self.lake.check)
            )
            self.lake.commit(add_minutes(result.appends))
        # Otherwise the replay would wait for this process to publish its transaction.
        self.lake.close()

    def job(self, limit: str) -> Path:
        """Write a job file whose step `high` compares values with `limit`."""
        file = self.folder / "alerts.py"
        file.write_text(_JOB.format(limit=limit))
        return file

    def replay(self, *options: str | Path) -> int:
        """Run the command and return its exit status."""
        return cli.main(["dead-letters", "replay", "--dir", str(self.folder), *map(str, options)])

    def rows(self, table: str) -> list[dict[str, Any]]:
        """Return a table's rows in order, without the columns that vary between runs."""
        found = self.lake.query(f'SELECT * FROM "{table}"').arrow().to_pylist()
        return sorted(found, key=repr)

    def letters(self) -> int:
        """Return the number of dead letters."""
        return len(self.rows("dead_letters"))


@pytest.fixture
def world(tmp_path: Path) -> World:
    """Create an empty lake."""
    return World(tmp_path)


def _messages(count: int) -> list[bytes]:
    return [readings_message("pi", seq) for seq in range(1, count + 1)]


def test_replay_reruns_only_the_failed_step_and_only_once(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    records = records_of(0, _messages(3))
    world.land(records, default_job, load_job(world.job('"much"')))
    assert (world.letters(), len(world.rows("seen"))) == (3, 9)
    assert world.replay("--job", "alerts", "--jobs", world.job('"much"')) == 1
    assert "3 dead letters could not be replayed:" in capsys.readouterr().out
    assert world.letters() == 3

    fixed = world.job("50")
    assert world.replay("--job", "alerts", "--jobs", fixed, "--dry-run") == 0
    assert "3 dead letters would be replayed, adding " in capsys.readouterr().out
    assert world.letters() == 3
    for _ in range(2):
        assert world.replay("--all", "--jobs", fixed) == 0
    high = sorted((row["seq"], row["value"]) for row in world.rows("readings") if row["value"] > 50)
    assert sorted((row["seq"], row["value"]) for row in world.rows("alerts")) == high
    assert (world.letters(), len(world.rows("seen")), len(world.rows("readings"))) == (0, 9, 9)


_PICKY_JOB = """
from pathlib import Path
from edgewater import Job

job = Job("alerts")

@job.step(stream="readings", table="alerts")
def high(rows):
    with Path(__file__).with_name("calls").open("a") as calls:
        calls.write("x")
    if refused := {7, 150}.intersection(rows["seq"].to_pylist()):
        raise ValueError(f"not {min(refused)}")
    return rows.select(["device", "seq", "value"])
"""


def test_letters_are_replayed_together_apart_from_those_that_still_fail(
    world: World, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    world.land(records_of(0, _messages(200)), load_job(file := world.job('"much"')))
    file.write_text(_PICKY_JOB)
    monkeypatch.setattr("stream_jobs.dead_letters.replay.LETTERS_MAX", 100)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)

    assert world.replay("--all", "--jobs", file) == 1

    output = capsys.readouterr()
    assert re.findall(r"batches/0/(\d+) .*not (\d+)", output.out) == [("6", "7"), ("149", "150")]
    assert re.findall(r"(\d+)% of 200 dead letters", output.err) == ["50", "100"]
    assert Counter(row["seq"] for row in world.rows("alerts")) == dict.fromkeys({*range(1, 201)} - {7, 150}, 3)
    assert sorted(row["seq"] for row in world.rows("dead_letters")) == [7, 150]
    assert len((world.folder / "calls").read_text()) < 50


def test_stateful_steps_pick_up_replayed_rows(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    (file := world.folder / "counting.py").write_text(COUNTING_JOB)
    messages = [*_messages(3), encode_close(device="pi", epoch=epoch(), seq_last=3)]
    again = ConsumedRecord(0, 4, NOW_US // 1000 + 2 * EPOCH_FORGET_AFTER_S * 1000, messages[1])
    world.land([*records_of(0, messages), again], default_job)
    with world.lake as here, here.transaction() as change:
        change.delete("readings", "seq = 2")
    with open_commits(world.folder / "lake") as commits:
        catch_up(start_steps(commits, load_job(file)))
    assert (world.letters(), len(world.rows("counts"))) == (1, 6)
    assert world.replay("--all") == 0
    output = capsys.readouterr().out
    assert "not in --jobs" not in output
    with open_commits(world.folder / "lake") as commits:
        catch_up(start_steps(commits, load_job(file)))
    assert sorted(row["rows"] for row in world.rows("counts")) == [*range(1, 10)]


@pytest.mark.parametrize(
    ("job", "rejected"), [(default_job, "readings"), (earlier_steps, "readings"), (earlier_steps, "readings_1m")]
)
def test_replay_of_a_step_of_this_or_an_earlier_release_counts_each_reading_once(
    world: World, job: Job, rejected: str
) -> None:
    def reject_table(table: str, rows: Any) -> Any:
        if table == rejected:
            raise RejectError("not now")
        return world.lake.check(table, rows)

    records = {0: records_of(0, _messages(1))}
    dedups = {0: PartitionDedup(0, ALL_MINE)}
    with world.lake as here:
        result = process_micro_batch(job, dedups, records, PhaseTimer(), AppendBuffer(reject_table))
        here.commit(result.appends)
    assert (world.letters(), len(world.rows(rejected))) == (1, 0)
    assert world.replay("--all") == 0
    assert len(world.rows("readings")) == sum(row["count"] for row in world.rows("readings_1m")) == 3


def test_replay_without_dead_letters_exits_0(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    assert world.replay("--all") == 0
    assert capsys.readouterr().out == "no dead letters match\n"


def test_dead_letter_stays_if_its_job_or_step_is_missing(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    world.land(records_of(0, _messages(1)), load_job(world.job('"much"')))
    assert world.replay("edgewater.batches/0/0") == 1
    assert "edgewater.batches/0/0  job alerts rejected it; name its file with --jobs" in capsys.readouterr().out
    file = world.job("50")
    file.write_text(file.read_text().replace("def high", "def above"))
    assert world.replay("edgewater.batches/0/0", "--jobs", file) == 1
    assert "the job has no such step now" in capsys.readouterr().out
    assert world.letters() == 1


def test_replay_of_a_forgotten_epoch_writes_only_new_batches(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    first, second, third = _messages(3)
    day_ms = 86_400_000
    close = encode_close(device="pi", epoch=epoch(), seq_last=2)
    start_ms = NOW_US // 1000
    late_ms = start_ms + EPOCH_FORGET_AFTER_S * 1000 + day_ms
    messages = [first, second, close, second, third, third]
    times = [start_ms] * 3 + [late_ms] * 3
    world.land([ConsumedRecord(0, offset, times[offset], value) for offset, value in enumerate(messages)], default_job)
    assert (world.letters(), len(world.rows("readings"))) == (3, 6)
    assert world.replay("--all") == 0
    out = capsys.readouterr().out
    assert "1 dead letter replayed, adding 3 rows to readings, 3 rows to readings_1m" in out
    assert "2 dead letters deleted, because the rows are already in the lake or were erased" in out
    assert sorted({(row["seq"], row["row"]) for row in world.rows("readings")}) == [
        (seq, row) for seq in (1, 2, 3) for row in range(3)
    ]
    assert (world.letters(), len(world.rows("readings"))) == (0, 9)


def test_third_party_message_is_replayed_through_its_current_mapping(
    world: World, capsys: pytest.CaptureFixture[str]
) -> None:
    payload = b'{"power": 12.5, "a.b": 1, "a": {"b": 2}}'
    value = encode_dead_letter(payload, topic="tele/oven/SENSOR", reason="mapping plugs: no number", time_us=NOW_US)
    world.land(records_of(0, [value]), default_job)
    config = world.folder / "edgewater.toml"
    config.write_text("[project]\n")
    assert world.replay("--all", "--config", config) == 1
    assert "mapping plugs rejected it" in capsys.readouterr().out
    config.write_text(_MAPPINGS)
    assert world.replay("--all") == 1
    assert "mapping plugs rejected it; name the file that has it with --config" in capsys.readouterr().out
    assert world.replay("--all", "--config", config) == 1
    assert "mapping plugs: " in capsys.readouterr().out
    config.write_text(_MAPPINGS + 'fields = ["power"]\n')
    assert world.replay("--all", "--config", config) == 0
    (row,) = world.rows("readings")
    assert (row["device"], row["name"], row["value"], row["function"]) == ("oven", "power", 12.5, "mapping.plugs")
    assert world.letters() == 0


@pytest.mark.parametrize("selection", ["--all", "shop/k/0/0"])
def test_twin_letters_of_a_kafka_record_are_stored_once_with_its_key_and_time(world: World, selection: str) -> None:
    key, at_us = b"k" * 600, NOW_US - 3_600_000_000
    letter = encode_dead_letter(b'{"payload": {"cents": 5}}', topic="shop/k", reason="mapping m: no", time_us=at_us)
    values = [add_origin(letter, RecordOrigin("shop/0", offset, key, at_us)) for offset in (7, 8, 7)]
    world.land(records_of(0, values), default_job)
    config = world.folder / "edgewater.toml"
    config.write_text(
        '[[mappings]]\nname = "m"\nkafka = "shop"\nstream = "orders"\n'
        'columns = { id = "key", cents = { type = "int64", field = "payload.cents" } }\n'
    )

    assert world.replay(selection, "--config", config) == 0
    assert [letter["source_offset"] for letter in world.rows("dead_letters")] == ([] if selection == "--all" else [8])
    assert world.replay("--all", "--config", config) == 0
    rows = [(row["id"], row["cents"], round(row["ts"].timestamp() * 1e6)) for row in world.rows("orders")]
    assert rows == [(key.decode(), 5, at_us)] * 2


@pytest.mark.parametrize("payload_format", ["avro", "protobuf", "decoder"])
def test_binary_records_and_a_tombstone_are_replayed_with_their_keys_and_few_requests(
    world: World, payload_format: str
) -> None:
    with FakeRegistry() as registry:
        write_key = create_avro_writer(registry.url, record_schema("Key", id="long"), part=MessageField.KEY)
        format_line = f'format = "{payload_format}"\n'
        field = "cents"
        if payload_format == "avro":
            value = create_avro_writer(registry.url, record_schema("Money", cents="long"))({"cents": 5})
        elif payload_format == "protobuf":
            value = create_protobuf_writer(registry.url, "shop.Money")({"cents": 5})
        else:
            write_decoder(world.folder)
            value, format_line, field = pack(5), FORMAT, "power"
        columns = (
            'stream = "orders"\n[mappings.columns]\nid = { type = "int64", key = true }\n'
            f'cents = {{ type = "int64", field = "{field}" }}\n'
        )
        records = [(write_key({"id": number}), value) for number in (46, 200, 70001)] + [(write_key({"id": 46}), None)]
        world.land(
            records_of(0, [*map(msgspec.msgpack.encode, Run(columns).read(Topic(*records)).letters)]), default_job
        )
        assert world.letters() == 4

        config = world.folder / "edgewater.toml"
        config.write_text(
            f'[[mappings]]\nname = "m"\nkafka = "shop"\n{format_line}key_format = "avro"\n'
            f'schema_registry = "{registry.url}"\n{columns.replace("true", '"id"')}'
        )
        registry.failure = (503, b"busy")
        assert world.replay("--all", "--config", config) != 0
        assert world.letters() == 4

        registry.failure = None
        registry.requests.clear()
        assert world.replay("--all", "--config", config) == 0
        assert len(registry.requests) == len({*registry.requests})

    rows = sorted(world.rows("orders"), key=lambda row: (row["id"], row["ts"]))
    assert [(row["id"], row["cents"]) for row in rows] == [(46, 5), (46, None), (200, 5), (70001, 5)]


def test_line_of_an_http_request_is_replayed_with_its_precision(world: World) -> None:
    reason = f"mapping influx: {describe_line(7, 'h')}field tags.host is None"
    value = encode_dead_letter(b"cpu idle=1 490000", topic="write", reason=reason, time_us=NOW_US)
    world.land(records_of(0, [value]), default_job)
    config = world.folder / "edgewater.toml"
    config.write_text('[[mappings]]\nname = "influx"\nhttp_token = "env:UNSET"\nformat = "influx"\ndevice = "pc"\n')
    assert world.replay("--all", "--config", config) == 0
    (row,) = world.rows("readings")
    assert (row["device"], row["name"], row["ts"].timestamp()) == ("pc", "cpu.idle", 490_000 * 3600)


def _receive(world: World, keys: str, topic: str, payload: bytes) -> Callable[[str], int]:
    """Store a message's dead letters. Return a function that replays them with further keys in the mapping."""
    clock = ManualClock()
    mapping = make_decoder(keys).mapping
    handler = MappingMessageHandler(mapping, 65536, clock, print, DeadLetterEncoder(clock, print), print)
    enrollment = EnrollmentFile(world.folder / JOURNAL_FOLDER).read()
    sender = None if enrollment is None else enrollment.find_sender(topic, NOW_US)
    world.land(records_of(0, handler.handle(topic, payload, NOW_US, sender=sender)[1]), default_job)

    def replay(more_keys: str) -> int:
        config = world.folder / "edgewater.toml"
        config.write_text(f'[[mappings]]\nname = "m"\n{keys.partition("scale")[0]}\n{more_keys}')
        return world.replay("--all", "--config", config)

    return replay


def _enroll_sensors(world: World, grants: str = "") -> None:
    EnrollmentList(world.folder / JOURNAL_FOLDER, MqttSettings(grants=grants)).update(["oak", "boiler"])


@pytest.mark.parametrize("payload", [b'{"id": "boiler", "a": 2}', b'[{"id": "oak", "a": 1}, {"id": "boiler", "a": 2}]'])
def test_rows_for_another_enrolled_device_are_replayed_alone_and_only_with_a_grant(
    world: World, payload: bytes
) -> None:
    _enroll_sensors(world)
    replay = _receive(world, 'topic = "#"\ndevice = "{field:id}"', "oak/data", payload)
    assert replay("") == 1
    (world.folder / JOURNAL_FOLDER / ENROLLMENT_FILE).unlink()
    assert replay("") == 1

    _enroll_sensors(world, "oak write oak/data")
    assert replay("") == 0
    assert [(row["device"], row["value"]) for row in world.rows("readings")] == [("boiler", 2)]


def test_letter_with_another_cause_is_not_replayed_under_another_enrolled_device(
    world: World, capsys: pytest.CaptureFixture[str]
) -> None:
    _enroll_sensors(world)
    replay = _receive(world, 'topic = "#"\ndevice = "{1}"\nscale = { a = 1e200 }', "oak/boiler", b'{"a": 1e200}')
    assert replay("") == 1
    assert "the login oak may not write boiler" in "".join(capsys.readouterr())
    assert world.replay("--all", "--config", world.folder / "edgewater.toml", "--dir", world.folder / "lake") == 1


@pytest.mark.parametrize(
    ("keys", "payload", "names"),
    [
        ("", b'[{"a": 1e200, "b": 2e200, "c": 3}, {"a": 4}]', ["a", "b"]),
        ('format = "influx"', b"m a=4\nm a=1e200,b=2e200,c=3", ["m.a", "m.b"]),
    ],
)
def test_part_of_a_message_is_replayed_alone_and_only_as_a_whole(
    world: World, keys: str, payload: bytes, names: list[str]
) -> None:
    replay = _receive(world, f'topic = "#"\ndevice = "d"\n{keys}\nscale = {{ a = 1e200, b = 1e200 }}', "t", payload)
    for keys_that_lose_a_value in ("scale = { b = 1e200 }", 'ignore = ["b"]'):
        assert replay(keys_that_lose_a_value) == 1
        assert world.letters() == 1
    assert replay("") == 0
    assert sorted((row["name"], row["value"]) for row in world.rows("readings")) == [
        (names[0], 1e200), (names[1], 2e200)
    ]  # fmt: skip
    assert world.letters() == 0


@pytest.mark.parametrize(
    ("keys", "payload", "letters"),
    [("", b'{"a": 1, "b": 1e200}', 1), ('format = "influx"', b"m a=1,b=1e200\nnot a line", 2)],
)
def test_whole_message_is_replaced_by_letters_for_what_still_fails(
    world: World, keys: str, payload: bytes, letters: int, capsys: pytest.CaptureFixture[str]
) -> None:
    value = encode_dead_letter(payload, topic="t", reason="mapping m: no device", time_us=NOW_US)
    world.land(records_of(0, [value]), default_job)
    config = world.folder / "edgewater.toml"
    mapping = f'[[mappings]]\nname = "m"\ntopic = "#"\ndevice = "d"\n{keys}\n'
    config.write_text(mapping + "scale = { b = 1e200 }")
    for _ in range(2):
        assert world.replay("--all", "--config", config) == 1
        assert [row["value"] for row in world.rows("readings")] == [1]
        assert world.letters() == letters
    assert capsys.readouterr().out.count("all but a part of it is replayed") == 1

    config.write_text(mapping)
    assert world.replay("--all", "--config", config) == letters - 1
    rows = world.rows("readings")
    assert sorted(row["value"] for row in rows) == [1, 1e200]
    assert len({row["epoch"] for row in rows}) == 2
    assert world.letters() == letters - 1


def test_undecoded_uplink_is_replayed_as_text_without_its_signal(world: World) -> None:
    uplink = b'{"uplink_message": {"frm_payload": "1234", "rx_metadata": [{"rssi": -80}]}}'
    replay = _receive(world, 'preset = "things-network"', "v3/a/devices/well/up", uplink)
    assert replay("") == 1
    assert replay('names = { "uplink_message.frm_payload" = "raw" }') == 0
    assert [(row["device"], row["name"], row["value"]) for row in world.rows("readings_text")] == [
        ("well", "raw", "1234")
    ]
    assert world.rows("readings") == []


def test_unrecoverable_dead_letters_stay_with_their_reasons(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    refused = encode_dead_letter(b"noise", topic="edgewater/v1/up/3/pi", reason="not a message", time_us=NOW_US)
    world.land(records_of(0, [b"noise", refused]), default_job)
    own = {"payload": [b"x"], "reason": ["no number"], "topic": ["plant.csv:17"], "device": ["pi"], "seq": [1]}
    world.lake.commit({"dead_letters": pa.table(own)})
    world.lake.close()
    assert world.replay("--all") == 1
    out = capsys.readouterr().out
    assert "3 dead letters could not be replayed:" in out
    assert "it cannot be decoded" in out
    assert "a bridge rejected it" in out
    assert "from 'plant.csv:17'; put the corrected row into a file of its own" in out
    assert world.letters() == 3


def test_concurrent_replays_write_each_dead_letter_once(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.land(records_of(0, _messages(2)), load_job(world.job('"much"')))
    fixed = world.job("-1")
    prepare: Callable[..., Any] = lake.commits.Commits.prepare
    others: list[int] = []

    def prepare_after_another(here: lake.commits.Commits, *given: Any, **named: Any) -> Any:
        prepared = prepare(here, *given, **named)
        if not others:
            others.append(0)
            others[0] = world.replay("--all", "--jobs", fixed)
        return prepared

    monkeypatch.setattr(lake.commits.Commits, "prepare", prepare_after_another)
    assert (world.replay("--all", "--jobs", fixed), others) == (0, [0])
    assert (world.letters(), len(world.rows("alerts"))) == (0, 6)


def test_replay_requires_exactly_one_kind_of_selection(world: World, capsys: pytest.CaptureFixture[str]) -> None:
    for options in ([], ["--all", "--job", "alerts"], ["edgewater.batches/0/0", "--all"]):
        assert world.replay(*options) == 1
        assert (
            "in one way: by id, with --device, --job, --mapping, --other and --since, or with --all"
            in capsys.readouterr().err
        )
