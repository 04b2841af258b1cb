"""File the dead letters of a gateway's children under the children, so that each can be listed, replayed and erased.

A letter is a batch with the gateway's header and one child's rows. Rows that name no valid child, and batches whose
body cannot be read, stay under the gateway.
"""

from collections.abc import Iterable, Iterator

from edgewater.errors import DecodeError
from edgewater.protocol.child_batches import is_child_batch, split_children
from lake.devices.tombstones import Tombstones

from .decoding import RejectedRecord
from .erased_devices import is_erased


def file_under_children(letters: Iterable[RejectedRecord], tombstones: Tombstones) -> Iterator[RejectedRecord]:
    """Yield `letters`, with each batch of children split by child, and without the children that were erased."""
    for letter in letters:
        if letter.header is None or not is_child_batch(letter.header):
            yield letter
            continue
        try:
            parts = split_children(letter.record.value)
        except DecodeError:
            yield letter
            continue
        for child, message in parts.items():
            if not is_erased(tombstones, child, letter.record.append_time_ms * 1000):
                yield letter._replace(payload=message, child=child)
