"""The state of a stateful step without a codec: the fields that `state=` declares.

Guarantees: after every row, the state is what its bytes decode to. So results depend neither on restarts nor on where a
batch ends, and a tuple, a list that two fields share, or a state that is too large is noticed at the row that made it.

Limits: a key's state has at most STATE_BYTES_MAX bytes.
"""

import contextlib
import copy
import logging
from collections import Counter, OrderedDict, defaultdict
from typing import Any

import msgspec

from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.limits import KIB

from .state_encoding import EXTENDED_PREFIX, PRIMITIVE_TYPES, decode_fields, encode_fields, loses_tuple

_log = logging.getLogger("edgewater.worker")

STATE_BYTES_MAX = 64 * KIB
INITIAL_STATE = b"\x80"
"""The stored state of a key whose rows have all failed. It has no fields, so each gets its initial value."""

_MAPPING_TYPES = (Counter, OrderedDict, defaultdict)
_encode_plain = msgspec.msgpack.Encoder().encode
_are_primitive = PRIMITIVE_TYPES.issuperset


class StateFields:
    """Creates, stores and loads the states whose initial value is `initial`. `step` is the name for warnings."""

    def __init__(self, initial: dict[str, Any], step: str = "") -> None:
        self._step = step
        self._warned_names: set[str] = set()
        self._initial = initial
        self._names = initial.keys()
        self._is_flat = _are_primitive(map(type, initial.values()))
        self._mapping_names = [name for name, value in initial.items() if type(value) in _MAPPING_TYPES]

    def create(self) -> dict[str, Any]:
        return self._initial.copy() if self._is_flat else copy.deepcopy(self._initial)

    def store(self, state: dict[str, Any]) -> tuple[bytes, dict[str, Any]]:
        """Return the bytes of `state`, and the state for the next row. Raise RejectError if it cannot be stored."""
        if state.keys() != self._names:
            mismatch = min(state.keys() ^ self._names)
            raise RejectError(f"state has no field {quote_value(mismatch)}; it declares {', '.join(self._names)}")
        if _are_primitive(map(type, state.values())) or _copy_flat_lists(state):
            try:
                encoded = _encode_plain(state)
            except OverflowError, UnicodeError:
                encoded = encode_fields(state)  # This raises an error that names the field.
        else:
            encoded = encode_fields(state, is_extended=bool(self._mapping_names))
            self._warn_of_tuples(state)
            state = self._decode(encoded)
        if len(encoded) > STATE_BYTES_MAX:
            _check_size(state, len(encoded))
        return encoded, state

    def load(self, encoded: bytes) -> dict[str, Any]:
        """Return a stored state. New fields get their initial values, and removed fields are dropped."""
        stored = self._decode(encoded)
        if stored.keys() == self._names:
            return stored
        return self.create() | {name: stored[name] for name in stored.keys() & self._names}

    def reset_warnings(self) -> None:
        self._warned_names.clear()

    def _warn_of_tuples(self, state: dict[str, Any]) -> None:
        # `warnings.warn` would make the row a dead letter in tests that turn warnings into errors.
        for name, value in state.items():
            if name not in self._warned_names and loses_tuple(value):
                self._warned_names.add(name)
                _log.warning(
                    "step %s: state[%r] has a tuple, which the next row gets as a list, and a list never equals a "
                    "tuple; write [a, b] instead of (a, b)",
                    self._step,
                    name,
                )

    def _decode(self, encoded: bytes) -> dict[str, Any]:
        state = decode_fields(encoded)
        for name in self._mapping_names:
            declared = self._initial[name]
            if type(state.get(name)) is not dict:
                continue
            if isinstance(declared, defaultdict):  # Its factory may be a function, which is never stored.
                state[name] = defaultdict(declared.default_factory, state[name])
            elif not encoded.startswith(EXTENDED_PREFIX):  # Earlier releases stored a Counter as a plain dict.
                state[name] = type(declared)(state[name])
        return state


def _copy_flat_lists(state: dict[str, Any]) -> bool:
    """Return whether each field is a primitive or a list of them. Copying such a list is cheaper than decoding it."""
    for name, value in state.items():
        if type(value) is list and _are_primitive(map(type, value)):
            state[name] = value.copy()
        elif type(value) not in PRIMITIVE_TYPES:
            return False
    return True


def _check_size(state: dict[str, Any], size: int) -> None:
    """Raise LimitError, unless the state fits without the tags of its Counters, as it did in earlier releases."""
    with contextlib.suppress(TypeError):
        size = min(size, len(_encode_plain(state)))
    if size > STATE_BYTES_MAX:
        raise LimitError("bytes of a key's state", size, STATE_BYTES_MAX, "keep less state: a sum, not the rows")
