"""Test the format of the records in `edgewater.status`."""

import random

import pytest

from edgewater.errors import DecodeError
from edgewater.protocol.health_reports import PROBLEM_CHARACTERS_MAX, HealthReport
from stream_jobs.presence.tracker import PresenceRecord
from stream_jobs.shared_status import records


def test_devices_with_the_longest_problems_are_split_into_bounded_records(seed: int) -> None:
    generator = random.Random(seed)
    letters = [chr(number) for number in range(0x20000, 0x2A000)]
    problems = ("".join(generator.choices(letters, k=PROBLEM_CHARACTERS_MAX)) for _ in range(1000))
    devices = [PresenceRecord("pump", 1, report=HealthReport(1, 0, 0, 0, 0, problem)) for problem in problems]
    bodies = records.split_devices(devices)
    assert len(bodies) > 1
    assert max(map(len, bodies)) < records.RECORD_BYTES_MAX
    assert [device for body in bodies for device in records.decode_devices(body)] == devices


@pytest.mark.parametrize(
    "body", [b"", b"not zlib", records.compress(b"[]"), records.compress(b" " * 5_000_000 + b"{}")]
)
def test_status_that_is_damaged_or_too_large_is_rejected(body: bytes) -> None:
    with pytest.raises(DecodeError):
        records.decode_status(body)
