"""Make the first use of a type for decoding safe in a process with several threads.

msgspec (0.22 and earlier) publishes its description of a Struct before it has filled in the fields. A second thread
that decodes the same type at that moment reads a null pointer, and the process dies. So every type is written as
`type=prepare_type(Record)`, except in a `Decoder` that is created on import. `tests/repository` enforces this.
"""

from __future__ import annotations

import threading
from typing import TypeVar

import msgspec

T = TypeVar("T")

_prepared: set[object] = set()
_lock = threading.Lock()


def prepare_type(kind: T) -> T:
    """Return `kind`, after msgspec has completely described it and all types in it."""
    if kind not in _prepared:
        with _lock:
            msgspec.msgpack.Decoder(kind)
            _prepared.add(kind)
    return kind
