"""A batch of children stays one when the spool splits it."""

from contextlib import closing
from pathlib import Path

import pytest

from edge_agent.spool.spool import NewBatch, SpoolSettings
from edgewater.protocol.child_batches import count_child_rows, is_child_batch
from edgewater.protocol.wire import parse_message_header
from tests.support.data.child_batches import children_body
from tests.support.data.spooled import DEVICE, append_batches, open_spool


@pytest.mark.parametrize("limit", ["message_bytes_max", "message_bytes_target"])
def test_each_part_of_a_split_batch_is_a_batch_of_children(tmp_path: Path, limit: str) -> None:
    children = [f"meter-{unit}" for unit in range(500)]
    with closing(open_spool(tmp_path, settings=SpoolSettings(compress=False))) as spool:
        setattr(spool, limit, 4096)
        (position,) = append_batches(spool, NewBatch("readings", len(children), children_body(children)))
        messages = [spooled.message for spooled in spool.read(position.epoch, 1, 1 << 20, 100)]
    assert len(messages) > 1
    assert all(is_child_batch(parse_message_header(message)) for message in messages)
    stored = [child for message in messages for child in count_child_rows(message).elements()]
    assert stored == [f"{DEVICE}~{name}" for name in children]
