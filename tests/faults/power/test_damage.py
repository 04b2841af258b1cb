"""Flipped bits and torn writes on disk must be detected or harmless. They must never be read as valid data."""

from __future__ import annotations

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
from edgewater_server.log_server.batches import compute_checksum, parse_header, validate_batch
from edgewater_server.log_server.error_codes import ProtocolError
from edgewater_server.log_server.synced_offset import store_synced_offset
from lake.stores import paths
from lake.stores.storage import DirectoryStorage
from lake.transaction_log.checkpoint import encode_checkpoint
from lake.transaction_log.log import TransactionLog
from lake.transaction_log.log_state import LakeParameters, LogState
from lake.transaction_log.records import decode_record
from tests.support.data.lake_log import AT_US, decision, open_log
from tests.support.data.spooled import accepted, batch, open_spool, value_of
from tests.unit.edgewater_server.log_server.log_records import make_batch, make_partition, sync

FLIPS = 1000
BATCHES = 60
Messages = dict[tuple[int, int], bytes]


def _flipped(data: bytes, generator: random.Random, *, first: int = 0) -> bytes:
    changed = bytearray(data)
    changed[generator.randrange(first, len(data))] ^= 1 << generator.randrange(8)
    return bytes(changed)


# -- the spool ---------------------------------------------------------------------------------------------------------


def _spool_of(directory: Path) -> tuple[Messages, dict[int, int]]:
    """Two epochs, one partly trimmed, part of it only in the write-ahead log; what it holds, and its
    acknowledgements."""
    held: Messages = {}
    told: dict[int, int] = {}
    for opening in range(2):
        spool = open_spool(directory / "open", first_random=opening + 1)
        for number in range(BATCHES // 2):
            place = accepted(spool, batch(float(number), rows=3, pad=number % 7 * 100, priority=number % 2))[0]
            told.setdefault(place.epoch, 0)
        if opening:
            spool._execute("PRAGMA wal_checkpoint(TRUNCATE)")
            shutil.copytree(directory / "open", directory / "spool")
            for epoch in spool.list_sessions():
                for message in spool.read(epoch.epoch, 1, 1 << 30, 1000):
                    held[epoch.epoch, message.seq_first] = message.message
        else:
            told[place.epoch] = 4
            spool.trim(place.epoch, 4)
        spool.close()
    return held, told


def _fate(directory: Path, held: Messages, told: dict[int, int]) -> str:
    """What a damaged spool does: `harmless`, or how it is found out; an AssertionError when it is silent."""
    try:
        spool = open_spool(directory, first_random=9)
    except EdgewaterError:
        return "refused"
    left = dict(held)
    fates = {"harmless"}
    try:
        for epoch in spool.list_sessions():
            if epoch.acknowledged > told.get(epoch.epoch, 0) and epoch.epoch in told:
                # Its hello names the first seq that it still has; the bridge then records what is lost, with an alarm.
                fates.add("told by hello")
            for message in spool.read(epoch.epoch, 1, 1 << 30, 1000):
                header, _ = wire.decode_header(message.message)
                # A flipped bit of the epoch's last seq makes a skip record over more seqs than one can count.
                covered = [at for at in left if at[0] == epoch.epoch and message.seq_first <= at[1] <= message.seq_last]
                known = [left.pop(place) for place in covered]
                if header.kind is Kind.BATCH:
                    assert known in ([], [message.message]), f"{epoch.epoch} {message.seq_first} is another message"
                else:
                    assert header.reason is GapReason.DAMAGED
                    fates.add("skip record")
            for place in [place for place in left if place[0] == epoch.epoch and place[1] <= epoch.acknowledged]:
                del left[place]
    except EdgewaterError:
        return "refused while read"
    finally:
        spool.close()
    assert not left, (
        f"{sorted(left)[:3]} and {len(left)} in all are gone without a word, epochs {sorted({e for e, _ in held})}"
    )
    return max(fates, key=["harmless", "skip record", "told by hello"].index)


@pytest.mark.extended
def test_flipped_bit_in_the_spool_is_detected_or_harmless(disks: Path, seed: int) -> None:
    held, told = _spool_of(disks)
    assert len(held) > BATCHES - 10
    generator = random.Random(seed)
    fates: Counter[str] = Counter()
    silent = []
    for number in range(FLIPS):
        target = disks / "flipped"
        shutil.copytree(disks / "spool", target, ignore=shutil.ignore_patterns("*-shm"))
        name = FILE_NAME
        (target / name).write_bytes(_flipped((target / name).read_bytes(), generator))
        try:
            fates[_fate(target, held, told)] += 1
        except AssertionError as error:
            silent.append(f"flip {number} in {name}: {error}")
        shutil.rmtree(target)
    print(f"figure: spool: {FLIPS} bits flipped: {dict(fates)}, {len(silent)} silent")
    assert not silent, "\n".join(text[:300] for text in silent)


def test_spool_with_a_far_too_high_last_seq_sends_one_skip_record(disks: Path) -> None:
    held, told = _spool_of(disks)
    with contextlib.closing(sqlite3.connect(disks / "spool" / FILE_NAME)) as database, database:
        database.execute(
            "UPDATE messages SET seq_last = seq_last | (1 << 50) WHERE id = (SELECT max(id) FROM messages)"
        )
    assert _fate(disks / "spool", held, told) == "skip record"


def test_corrupt_write_ahead_log_loses_only_its_tail(disks: Path, seed: int) -> None:
    """SQLite reads the log up to the first invalid frame. A flipped bit is reported if it lost data. A log truncated by
    power loss does not count as corrupt.
    """
    spool = open_spool(disks / "open")
    values = []
    for number in range(20):
        accepted(spool, batch(float(number)))
        values.append(float(number))
    shutil.copytree(disks / "open", disks / "killed", ignore=shutil.ignore_patterns("*-shm"))
    spool.close()
    generator = random.Random(seed)
    found: Counter[int] = Counter()
    whole = (disks / "killed" / f"{FILE_NAME}-wal").read_bytes()
    for number in range(200):
        target = disks / "torn"
        shutil.copytree(disks / "killed", target)
        data = whole[: generator.randrange(len(whole))] if number % 2 else _flipped(whole, generator)
        (target / f"{FILE_NAME}-wal").write_bytes(data)
        with contextlib.suppress(EdgewaterError):
            left = open_spool(target, first_random=9)
            got = [
                value_of(one.message)
                for epoch in left.list_sessions()
                for one in left.read(epoch.epoch, 1, 1 << 30, 100)
            ]
            assert got == values[: len(got)]
            found[len(got)] += 1
            if number % 2:
                assert not left.damage
            elif len(got) < len(values):
                assert "is damaged" in left.damage, f"flip {number}: {len(values) - len(got)} gone without a word"
            left.close()
        shutil.rmtree(target)
    assert len(found) > 5
    print(f"figure: write-ahead log: 200 torn or flipped: {min(found)} to {max(found)} of 20 batches left, none wrong")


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
        accepted(spool, batch(value))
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
            left = open_spool(target, first_random=9)
            got = [
                value_of(one.message)
                for epoch in left.list_sessions()
                for one in left.read(epoch.epoch, 1, 1 << 30, 100)
            ]
            left.close()
            assert got == values[:-1], f"{how} at {at} of {len(whole)}"
            assert ("is damaged" in left.damage) == (how == "flipped"), f"{how} at {at - last}: {left.damage!r}"
            shutil.rmtree(target)
    print(f"figure: spool: torn and flipped at {len(whole) - last} places of the last record: the others are there")


# -- the log -----------------------------------------------------------------------------------------------------------


def _segments(directory: Path) -> list[bytes]:
    """A partition of several segments with seals; its batches in order, as they are read."""
    partition = make_partition(directory, segment_bytes=4096)
    for number in range(30):
        data = make_batch([b"%d" % number * (number % 5 * 40 + 1)], producer=7, epoch=0, sequence=number)
        partition.append(validate_batch(data), data, None)
        sync(partition)
    partition.checkpoint()
    partition.close()
    return _read(directory)[0]


def _read(directory: Path) -> tuple[list[bytes], str]:
    """Batches in order of what a reader gets whose checks are those of any Kafka client; how it ended."""
    partition = make_partition(directory, segment_bytes=4096)
    found: list[bytes] = []
    try:
        offset = partition.log_start_offset
        while offset < partition.synced_offset:
            data = partition.read(offset, 1 << 20, whole_first=True)
            position = 0
            while position < len(data):
                header = parse_header(data, position)
                one = data[position : position + header.size]
                if compute_checksum(one, 0, header.size) != header.crc:
                    return found, "refused by the reader's checksum"
                if header.base_offset != offset:
                    return found, "refused: an offset is missing"
                found.append(one)
                offset = header.next_offset
                position += header.size
            if not data:
                return found, "refused: nothing is there"
    except ProtocolError:
        return found, "refused by the log"
    finally:
        partition.close()
    return found, "set aside" if partition.set_aside else "cut" if partition.bytes_cut else "whole"


@pytest.mark.extended
def test_flipped_bit_in_a_segment_is_detected_or_harmless(disks: Path, seed: int) -> None:
    batches = _segments(disks / "t-0")
    assert len(batches) == 30
    generator = random.Random(seed)
    fates: Counter[str] = Counter()
    for number in range(FLIPS):
        target = disks / "flipped"
        shutil.copytree(disks / "t-0", target)
        victim = generator.choice([path for path in sorted(target.iterdir()) if path.stat().st_size])
        victim.write_bytes(_flipped(victim.read_bytes(), generator))
        found, fate = _read(target)
        # The leader epoch, before byte 16, is not covered by a batch's checksum, and nobody reads it.
        got, wanted = [one[16:] for one in found], [one[16:] for one in batches]
        same = got == wanted
        assert got == wanted[: len(got)], f"flip {number} in {victim}"
        assert same or fate != "whole", f"flip {number} in {victim.name}: {len(found)} batches, and nothing is said"
        fates[fate if not same else "harmless"] += 1
        shutil.rmtree(target)
    print(f"figure: log: {FLIPS} bits flipped: {dict(fates)}, 0 silent")


def test_segment_torn_at_any_byte_of_its_last_batch_keeps_earlier_batches(disks: Path, seed: int) -> None:
    batches = _segments(disks / "t-0")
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
        found, _ = _read(target)
        assert found == batches[:-1], f"cut at {cut} of {len(data)}"
        partition = make_partition(target, segment_bytes=4096)
        assert partition.append(validate_batch(batches[-1]), batches[-1], None).base_offset == 29
        partition.close()
        shutil.rmtree(target)
    print(f"figure: log: torn at {size} places of the last batch: the 29 before it are there each time")


# -- the transaction log -----------------------------------------------------------------------------------------------


def _transactions(directory: Path) -> LogState:
    log = open_log(directory)
    for number in range(6):
        log.add(lambda _, number=number: decision(f"s{number}", adds=(f"f{number}",)), "test")
    storage = DirectoryStorage(directory)
    storage.create(paths.checkpoint_path(3), encode_checkpoint(_folded(directory, 3)), "test")
    return log.refresh()


def _folded(directory: Path, through: int) -> LogState:
    log_state = LogState(LakeParameters())
    for number in range(1, through + 1):
        content = (directory / paths.transaction_path(number)).read_bytes()
        log_state.apply(decode_record(content, number))
    return log_state


def test_corrupt_transaction_log_file_is_rejected_by_name_or_never_read(disks: Path, seed: int) -> None:
    whole = encode_checkpoint(_transactions(disks / "lake"))
    generator = random.Random(seed)
    records = sorted((disks / "lake" / "transactions").rglob("*.json"))
    last = disks / "lake" / paths.transaction_path(6)
    torn = [(last, last.read_bytes()[:cut]) for cut in range(len(last.read_bytes()))]
    flips = [(path := generator.choice(records), _flipped(path.read_bytes(), generator)) for _ in range(FLIPS)]
    fates: Counter[str] = Counter()
    for path, data in (*torn, *flips):
        kept = path.read_bytes()
        path.write_bytes(data)
        try:
            log_state = TransactionLog(
                DirectoryStorage(disks / "lake"), LakeParameters(), ManualClock(AT_US), "test"
            ).refresh()
        except StopError as error:
            named = re.search(r"(record|transaction|checkpoint) ?\d+", str(error))
            fates["refused" if named else f"refused without a name: {error}"] += 1
        else:
            assert encode_checkpoint(log_state) == whole, f"{path.name} with {data[:40]!r} was taken"
            fates["not read, or the same"] += 1
        path.write_bytes(kept)
    print(f"figure: transaction log: {len(torn)} cuts and {len(flips)} flips: {dict(fates)}, 0 silent")
    assert fates["refused"] >= len(torn)
    assert set(fates) <= {"refused", "not read, or the same"}
