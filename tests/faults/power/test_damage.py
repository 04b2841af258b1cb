"""Flipped bits and torn writes on disk must be detected or harmless. They must never be read as valid data."""

import contextlib
import random
import re
import shutil
import sqlite3
from collections import Counter
from pathlib import Path

import pytest

from edge_agent.spool_file import FILE_NAME
from edgewater.errors import EdgewaterError, StopError
from edgewater.protocol import wire
from edgewater.protocol.wire import GapReason, Kind
from edgewater.system.clock import ManualClock
from edgewater_server.brokers.log_server.batches import compute_checksum, parse_header, validate_batch
from edgewater_server.brokers.log_server.error_codes import ProtocolError
from edgewater_server.brokers.log_server.synced_offset import store_synced_offset
from lake.stores import paths
from lake.stores.storage import DirectoryStorage
from lake.transaction_log.checkpoint import encode_checkpoint
from lake.transaction_log.log import TransactionLog
from lake.transaction_log.log_state import LakeParameters, LogState
from lake.transaction_log.records import decode_record
from tests.support.data.lake_log import AT_US, decision, open_log
from tests.support.data.spooled import append_batches, batch, open_spool, value_of
from tests.unit.edgewater_server.brokers.log_server.log_records import make_batch, make_partition, sync

FLIPS = 1000
BATCHES = 60
Messages = dict[tuple[int, int], bytes]


def _flip_bit(data: bytes, generator: random.Random, *, first: int = 0) -> bytes:
    changed = bytearray(data)
    changed[generator.randrange(first, len(data))] ^= 1 << generator.randrange(8)
    return bytes(changed)


# -- the spool ---------------------------------------------------------------------------------------------------------


def _build_spool(directory: Path) -> tuple[Messages, dict[int, int]]:
    """Build a spool that was opened twice and partly trimmed. Return its messages and its acknowledged seqs."""
    messages: Messages = {}
    acknowledged: dict[int, int] = {}
    for opening in range(2):
        spool = open_spool(directory / "open", first_random=opening + 1)
        for number in range(BATCHES // 2):
            place = append_batches(spool, batch(float(number), rows=3, pad=number % 7 * 100, priority=number % 2))[0]
            acknowledged.setdefault(place.epoch, 0)
        if opening:
            spool._execute("PRAGMA wal_checkpoint(TRUNCATE)")
            shutil.copytree(directory / "open", directory / "spool")
            for epoch in spool.list_sessions():
                for message in spool.read(epoch.epoch, 1, 1 << 30, 1000):
                    messages[epoch.epoch, message.seq_first] = message.message
        else:
            acknowledged[place.epoch] = 4
            spool.trim(place.epoch, 4)
        spool.close()
    return messages, acknowledged


def _classify_damage(directory: Path, messages: Messages, acknowledged: dict[int, int]) -> str:
    """Return "harmless", or how the spool detects its damage. Raise AssertionError if it loses data silently."""
    try:
        spool = open_spool(directory, first_random=9)
    except EdgewaterError:
        return "refused"
    unaccounted = dict(messages)
    outcomes = {"harmless"}
    try:
        for epoch in spool.list_sessions():
            if epoch.acknowledged > acknowledged.get(epoch.epoch, 0) and epoch.epoch in acknowledged:
                # Its hello names the first seq that it still has; the bridge then records what is lost, with an alarm.
                outcomes.add("reported by hello")
            for message in spool.read(epoch.epoch, 1, 1 << 30, 1000):
                header, _ = wire.decode_header(message.message)
                # A flipped bit in the last seq can make this range far too large to iterate over.
                covered = [
                    at for at in unaccounted if at[0] == epoch.epoch and message.seq_first <= at[1] <= message.seq_last
                ]
                originals = [unaccounted.pop(place) for place in covered]
                if header.kind is Kind.BATCH:
                    assert originals in ([], [message.message]), f"{epoch.epoch} {message.seq_first} is another message"
                else:
                    assert header.reason is GapReason.DAMAGED
                    outcomes.add("skip record")
            for place in [place for place in unaccounted if place[0] == epoch.epoch and place[1] <= epoch.acknowledged]:
                del unaccounted[place]
    except EdgewaterError:
        return "refused while read"
    finally:
        spool.close()
    epochs = sorted({epoch for epoch, _ in messages})
    assert not unaccounted, f"{len(unaccounted)} batches of {epochs} are lost silently: {sorted(unaccounted)[:3]}"
    return max(outcomes, key=["harmless", "skip record", "reported by hello"].index)


@pytest.mark.extended
def test_flipped_bit_in_the_spool_is_detected_or_harmless(disks: Path, seed: int) -> None:
    messages, acknowledged = _build_spool(disks)
    assert len(messages) > BATCHES - 10
    generator = random.Random(seed)
    outcomes: Counter[str] = Counter()
    silent = []
    for number in range(FLIPS):
        target = disks / "flipped"
        shutil.copytree(disks / "spool", target, ignore=shutil.ignore_patterns("*-shm"))
        name = FILE_NAME
        (target / name).write_bytes(_flip_bit((target / name).read_bytes(), generator))
        try:
            outcomes[_classify_damage(target, messages, acknowledged)] += 1
        except AssertionError as error:
            silent.append(f"flip {number} in {name}: {error}")
        shutil.rmtree(target)
    print(f"figure: spool: {FLIPS} bits flipped: {dict(outcomes)}, {len(silent)} silent")
    assert not silent, "\n".join(text[:300] for text in silent)


def test_spool_with_a_far_too_high_last_seq_sends_one_skip_record(disks: Path) -> None:
    messages, acknowledged = _build_spool(disks)
    with contextlib.closing(sqlite3.connect(disks / "spool" / FILE_NAME)) as database, database:
        database.execute(
            "UPDATE messages SET seq_last = seq_last | (1 << 50) WHERE id = (SELECT max(id) FROM messages)"
        )
    assert _classify_damage(disks / "spool", messages, acknowledged) == "skip record"


def test_corrupt_write_ahead_log_loses_only_its_tail(disks: Path, seed: int) -> None:
    """SQLite reads the log up to the first invalid frame. A flipped bit is reported if it lost data. A log truncated by
    power loss does not count as corrupt.
    """
    spool = open_spool(disks / "open")
    values = []
    for number in range(20):
        append_batches(spool, batch(float(number)))
        values.append(float(number))
    shutil.copytree(disks / "open", disks / "killed", ignore=shutil.ignore_patterns("*-shm"))
    spool.close()
    generator = random.Random(seed)
    survivor_counts: Counter[int] = Counter()
    whole = (disks / "killed" / f"{FILE_NAME}-wal").read_bytes()
    for number in range(200):
        target = disks / "torn"
        shutil.copytree(disks / "killed", target)
        data = whole[: generator.randrange(len(whole))] if number % 2 else _flip_bit(whole, generator)
        (target / f"{FILE_NAME}-wal").write_bytes(data)
        with contextlib.suppress(EdgewaterError):
            reopened = open_spool(target, first_random=9)
            actual = [
                value_of(entry.message)
                for epoch in reopened.list_sessions()
                for entry in reopened.read(epoch.epoch, 1, 1 << 30, 100)
            ]
            assert actual == values[: len(actual)]
            survivor_counts[len(actual)] += 1
            if number % 2:
                assert not reopened.damage
            elif len(actual) < len(values):
                assert "is damaged" in reopened.damage, f"flip {number}: {len(values) - len(actual)} lost silently"
            reopened.close()
        shutil.rmtree(target)
    assert len(survivor_counts) > 5
    fewest, most = min(survivor_counts), max(survivor_counts)
    print(f"figure: write-ahead log: 200 torn or flipped: {fewest} to {most} of 20 batches left, none wrong")


@pytest.mark.extended
def test_spool_torn_at_any_byte_of_its_last_record_keeps_earlier_batches(disks: Path, seed: int) -> None:
    """Pages of 512 bytes keep the record short."""
    (disks / "open").mkdir()
    with contextlib.closing(sqlite3.connect(disks / "open" / FILE_NAME)) as database:
        database.execute("PRAGMA page_size = 512")
        database.execute("VACUUM")
    spool = open_spool(disks / "open")
    values = [float(number) for number in range(8)]
    log = disks / "open" / f"{FILE_NAME}-wal"
    for value in values:
        last = log.stat().st_size
        append_batches(spool, batch(value))
    main, whole = (disks / "open" / FILE_NAME).read_bytes(), log.read_bytes()
    spool.close()
    assert (len(whole) - last) % (512 + 24) == 0 < len(whole) - last, "whole frames"
    generator = random.Random(seed)
    target = disks / "torn"
    for at in range(last, len(whole)):
        flipped = whole[:at] + bytes([whole[at] ^ 1 << generator.randrange(8)]) + whole[at + 1 :]
        for how, data in (("cut", whole[:at]), ("flipped", flipped)):
            target.mkdir()
            (target / FILE_NAME).write_bytes(main)
            (target / f"{FILE_NAME}-wal").write_bytes(data)
            reopened = open_spool(target, first_random=9)
            actual = [
                value_of(entry.message)
                for epoch in reopened.list_sessions()
                for entry in reopened.read(epoch.epoch, 1, 1 << 30, 100)
            ]
            reopened.close()
            assert actual == values[:-1], f"{how} at {at} of {len(whole)}"
            assert ("is damaged" in reopened.damage) == (how == "flipped"), f"{how} at {at - last}: {reopened.damage!r}"
            shutil.rmtree(target)
    print(f"figure: spool: torn and flipped at {len(whole) - last} places of the last record: the others are there")


# -- the log -----------------------------------------------------------------------------------------------------------


def _build_partition(directory: Path) -> list[bytes]:
    """Build a partition with several segments and their summaries, and return its batches in order."""
    partition = make_partition(directory, segment_bytes=4096)
    for number in range(30):
        data = make_batch([b"%d" % number * (number % 5 * 40 + 1)], producer=7, epoch=0, sequence=number)
        partition.append(validate_batch(data), data, None)
        sync(partition)
    partition.checkpoint()
    partition.close()
    return _read_partition(directory)[0]


def _read_partition(directory: Path) -> tuple[list[bytes], str]:
    """Read with the checks of a Kafka client. Return the valid batches, and the reason why reading ended."""
    partition = make_partition(directory, segment_bytes=4096)
    batches: list[bytes] = []
    try:
        offset = partition.log_start_offset
        while offset < partition.synced_offset:
            data = partition.read(offset, 1 << 20, whole_first=True)
            position = 0
            while position < len(data):
                header = parse_header(data, position)
                record_batch = data[position : position + header.size]
                if compute_checksum(record_batch, 0, header.size) != header.crc:
                    return batches, "refused by the reader's checksum"
                if header.base_offset != offset:
                    return batches, "refused: an offset is missing"
                batches.append(record_batch)
                offset = header.next_offset
                position += header.size
            if not data:
                return batches, "refused: nothing is there"
    except ProtocolError:
        return batches, "refused by the log"
    finally:
        partition.close()
    return batches, "set aside" if partition.set_aside else "cut" if partition.bytes_cut else "whole"


@pytest.mark.extended
def test_flipped_bit_in_a_segment_is_detected_or_harmless(disks: Path, seed: int) -> None:
    batches = _build_partition(disks / "t-0")
    assert len(batches) == 30
    generator = random.Random(seed)
    outcomes: Counter[str] = Counter()
    for number in range(FLIPS):
        target = disks / "flipped"
        shutil.copytree(disks / "t-0", target)
        victim = generator.choice([path for path in sorted(target.iterdir()) if path.stat().st_size])
        victim.write_bytes(_flip_bit(victim.read_bytes(), generator))
        batches_read, outcome = _read_partition(target)
        # The leader epoch, before byte 16, is not covered by a batch's checksum, and nobody reads it.
        actual, expected = (
            [record_batch[16:] for record_batch in batches_read],
            [record_batch[16:] for record_batch in batches],
        )
        same = actual == expected
        assert actual == expected[: len(actual)], f"flip {number} in {victim}"
        assert same or outcome != "whole", f"flip {number} in {victim.name}: {len(batches_read)} batches, and no error"
        outcomes[outcome if not same else "harmless"] += 1
        shutil.rmtree(target)
    print(f"figure: log: {FLIPS} bits flipped: {dict(outcomes)}, 0 silent")


def test_segment_torn_at_any_byte_of_its_last_batch_keeps_earlier_batches(disks: Path, seed: int) -> None:
    batches = _build_partition(disks / "t-0")
    last = max(path for path in (disks / "t-0").glob("*.log") if path.stat().st_size)
    for seal in (disks / "t-0").glob("*.seal"):
        seal.unlink()
    store_synced_offset(disks / "t-0", 29)
    generator = random.Random(seed)
    data = last.read_bytes()
    size = len(batches[-1])
    for cut in range(len(data) - size, len(data)):
        target = disks / "torn"
        shutil.copytree(disks / "t-0", target)
        (target / last.name).write_bytes(data[:cut] + (generator.randbytes(20) if cut % 2 else b""))
        batches_read, _ = _read_partition(target)
        assert batches_read == batches[:-1], f"cut at {cut} of {len(data)}"
        partition = make_partition(target, segment_bytes=4096)
        assert partition.append(validate_batch(batches[-1]), batches[-1], None).base_offset == 29
        partition.close()
        shutil.rmtree(target)
    print(f"figure: log: torn at {size} places of the last batch: the 29 before it are there each time")


# -- the transaction log -----------------------------------------------------------------------------------------------


def _build_transaction_log(directory: Path) -> LogState:
    log = open_log(directory)
    for number in range(6):
        log.add(lambda _, number=number: decision(f"s{number}", adds=(f"f{number}",)), "test")
    storage = DirectoryStorage(directory)
    storage.create(paths.checkpoint_path(3), encode_checkpoint(_replay_records(directory, 3)), "test")
    return log.refresh()


def _replay_records(directory: Path, through: int) -> LogState:
    log_state = LogState(LakeParameters())
    for number in range(1, through + 1):
        content = (directory / paths.transaction_path(number)).read_bytes()
        log_state.apply(decode_record(content, number))
    return log_state


def test_corrupt_transaction_log_file_is_rejected_by_name_or_never_read(disks: Path, seed: int) -> None:
    whole = encode_checkpoint(_build_transaction_log(disks / "lake"))
    generator = random.Random(seed)
    records = sorted((disks / "lake" / "transactions").rglob("*.json"))
    last = disks / "lake" / paths.transaction_path(6)
    torn = [(last, last.read_bytes()[:cut]) for cut in range(len(last.read_bytes()))]
    flips = [(path := generator.choice(records), _flip_bit(path.read_bytes(), generator)) for _ in range(FLIPS)]
    outcomes: Counter[str] = Counter()
    for path, data in (*torn, *flips):
        original = path.read_bytes()
        path.write_bytes(data)
        try:
            log_state = TransactionLog(
                DirectoryStorage(disks / "lake"), LakeParameters(), ManualClock(AT_US), "test"
            ).refresh()
        except StopError as error:
            named = re.search(r"(record|transaction|checkpoint) ?\d+", str(error))
            outcomes["refused" if named else f"refused without a name: {error}"] += 1
        else:
            assert encode_checkpoint(log_state) == whole, f"{path.name} with {data[:40]!r} was taken"
            outcomes["not read, or the same"] += 1
        path.write_bytes(original)
    print(f"figure: transaction log: {len(torn)} cuts and {len(flips)} flips: {dict(outcomes)}, 0 silent")
    assert outcomes["refused"] >= len(torn)
    assert set(outcomes) <= {"refused", "not read, or the same"}
