"""Test checkpoints that are written in several records."""

import itertools

import msgspec
import pytest

from edgewater.errors import DecodeError, StopError
from stream_jobs.checkpoints.parts import PartJoiner, split_checkpoint
from stream_jobs.checkpoints.records import decode_checkpoint

VALUE = bytes(range(256))
PARTS = split_checkpoint(VALUE, 164)


def join(records: list[bytes]) -> list[tuple[int, bytes]]:
    joiner = PartJoiner()
    return [whole for offset, record in enumerate(records) if (whole := joiner.add(offset, record))]


def test_checkpoint_that_fits_keeps_the_released_format() -> None:
    assert split_checkpoint(VALUE, len(VALUE)) == [VALUE]
    assert join([VALUE]) == [(0, VALUE)]


def test_parts_have_the_documented_format_and_fit() -> None:
    digest = bytes.fromhex("40aff2e9d2d8922e47afd4648e6967497158785fbd1da870e7110266bf944880")
    assert [msgspec.msgpack.decode(part) for part in PARTS] == [
        [3, digest, index, 3, VALUE[100 * index : 100 * index + 100]] for index in range(3)
    ]
    assert max(map(len, split_checkpoint(bytes(3_000_000), 990_000))) <= 990_000


@pytest.mark.parametrize("missing", range(3))
def test_checkpoint_without_one_part_is_ignored(missing: int) -> None:
    assert join(PARTS[:missing] + PARTS[missing + 1 :] + [b"whole"]) == [(2, b"whole")]


@pytest.mark.parametrize("other", [VALUE, VALUE[::-1]], ids=["the same", "another"])
def test_interleaved_checkpoints_survive_deletion_before_their_first_part(other: bytes) -> None:
    for ours in itertools.combinations(range(6), 3):
        first, second = iter(PARTS), iter(split_checkpoint(other, 164))
        records = [next(first if offset in ours else second) for offset in range(6)]
        assert {value for _, value in join(records)} == {VALUE, other}
        for position, value in [(ours[0], VALUE), *join(records)]:
            assert value in [value for _, value in join(records[position:])]


@pytest.mark.parametrize("last", [PARTS[2][:-1] + b"?", PARTS[2][:-1]], ids=["changed", "cut"])
def test_damaged_part_is_reported(last: bytes) -> None:
    with pytest.raises(DecodeError):
        join([*PARTS[:2], last])


def test_reader_of_whole_checkpoints_asks_for_an_upgrade_at_a_part() -> None:
    with pytest.raises(StopError, match="checkpoint of version 3"):
        decode_checkpoint(PARTS[0])
