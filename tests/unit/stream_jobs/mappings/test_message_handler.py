"""The alerts of a running mapping."""

import pytest

from edgewater.system.clock import ManualClock
from stream_jobs.mappings.message_handler import DeadLetterEncoder, MappingMessageHandler
from tests.support.data.mapped_rows import RECEIVED_US, make_decoder


@pytest.mark.parametrize(
    ("keys", "time", "alerts"),
    [('time = "t"', "27/12/2026 18:00", 1), ('time = "t"', "2026-12-27T18:00Z", 0), ("", "27/12/2026 18:00", 0)],
)
def test_unreadable_time_is_reported_once_if_the_mapping_names_its_field(keys, time, alerts):
    clock = ManualClock()
    texts = []
    mapping = make_decoder(f'topic = "#"\ndevice = "{{0}}"\n{keys}').mapping
    handler = MappingMessageHandler(mapping, 65536, clock, texts.append, DeadLetterEncoder(clock, print), print)
    for _ in range(3):
        handler.handle("soil", f'{{"t": "{time}", "moisture": 21}}'.encode(), RECEIVED_US)
        handler.report_activity()
    assert ["`time_format`" in text for text in texts] == [True] * alerts
