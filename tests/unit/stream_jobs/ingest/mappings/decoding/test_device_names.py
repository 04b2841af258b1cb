"""Test that a running mapping reports names that share a device, and names that have two."""

import pytest

from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from tests.support.data.mapped_rows import RECEIVED_US, make_decoder


@pytest.mark.parametrize(
    ("names", "report"),
    [
        (["x" * 300 + middle + "x" * 300 for middle in "aab"], "are both the device"),
        (["K\u00fcche", "Ku\u0308che"] * 2, "K-che and xn--"),
        (["Ku\u0308che", "B\u00fcro", "K\u00fcche"], "and K-che have the same name"),
    ],
)
def test_confusable_names_are_reported_once(names: list[str], report: str) -> None:
    clock = ManualClock()
    alarms: list[str] = []
    mapping = make_decoder('topic = "#"\ndevice = "{0}"').mapping
    handler = MappingMessageHandler(mapping, 65536, clock, alarms.append, DeadLetterEncoder(clock, print), print)
    for name in names:
        handler.handle(name, b'{"a": 1}', RECEIVED_US)
    assert [report in alarm for alarm in alarms] == [True]


@pytest.mark.parametrize("start", ["x" * 128, "\u6e29" * 128])
def test_long_names_get_a_digest_only_with_the_setting_that_the_warning_names(start: str) -> None:
    clock = ManualClock()
    for setting, device_count in (("", 1), ("device_digests = true", 2)):
        alarms: list[str] = []
        mapping = make_decoder(f'topic = "#"\ndevice = "{{0}}"\n{setting}').mapping
        handler = MappingMessageHandler(mapping, 65536, clock, alarms.append, DeadLetterEncoder(clock, print), print)
        devices = {handler.handle(start + end, b"1", RECEIVED_US)[0][0].device for end in "ab"}
        assert [len(device) for device in devices] == [128] * device_count
        assert ["device_digests = true" in alarm for alarm in alarms] == [True] * (2 - device_count)
        assert handler.handle("y" * 128, b"1", RECEIVED_US)[0][0].device == "y" * 128
