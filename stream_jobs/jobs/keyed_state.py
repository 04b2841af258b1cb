"""A stateful step: a function that gets one row at a time, together with the state of that row's key.

This module defines the step and applies its codec. `stream_jobs.engine.steps` gives it its rows.

Limits: with a codec, a key's state has at most CODEC_BYTES_MAX bytes. `state_fields.py` has the limit without one.
"""

import copy
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from edgewater.errors import LimitError, RejectError
from edgewater.limits import MIB
from edgewater.protocol.fixed_phrases import format_step_prefix

from .outages import OutageWait
from .state_encoding import EXTENDED_PREFIX
from .state_fields import StateFields
from .step_watchdog import call_with_watchdog

CODEC_BYTES_MAX = 4 * MIB
ROW_TS_COLUMN = "row_ts"
"""The result column that holds the timestamp of the input row."""
_CODEC_PREFIX = b"\xc1"
"""No MessagePack value starts with this byte."""

Row = dict[str, Any]
Codec = tuple[Callable[[Any], bytes], Callable[[bytes], Any]]


@dataclass(frozen=True, slots=True)
class StatefulStep:
    """The definition of a stateful step.

    `key` names the key columns, and `state` is the initial state of a key. A key's state is reset after `forget_s`
    seconds without a row. `on_idle` is called `idle_us` after a key's last row. `codec` dumps and loads a state.

    With `is_batch` it is a stored step (`stored=True`): its key is the device, its state is empty, and its function
    gets only a table with the rows of many keys.
    """

    name: str
    stream: str
    tables: tuple[str, ...]
    function: Callable[..., Any]
    key: tuple[str, ...]
    state: Any
    forget_s: float | None = None
    idle_us: int | None = None
    on_idle: Callable[[Row, Any], Any] | None = None
    codec: Codec | None = None
    wait: OutageWait | None = None
    is_batch: bool = False
    fields: StateFields | None = field(init=False, default=None, compare=False)
    """The fields of the state, if it is a dict. With a codec, they only load what was stored before it was added."""

    def __post_init__(self) -> None:
        if isinstance(self.state, dict):
            object.__setattr__(self, "fields", StateFields(self.state, self.name))

    @property
    def forget_us(self) -> int | None:
        """The longest gap between two rows that a state survives."""
        return None if self.forget_s is None else int(self.forget_s * 1e6)

    def describe_error(self, error: BaseException) -> RejectError:
        """Return the error for a call that has failed. Its cause has the traceback for the dead letter."""
        described = RejectError(_format_step_error(self, error))
        described.__cause__ = error
        return described

    def dump_state(self, state: Any) -> bytes:
        """Encode a state with the codec. Raise RejectError if that fails, or the state is too large."""
        assert self.codec is not None
        try:
            encoded = call_with_watchdog(self.codec[0], state)
            if not isinstance(encoded, (bytes, bytearray, memoryview)):
                raise RejectError(f"the codec returned {type(encoded).__name__}; return bytes")
            if len(encoded) > CODEC_BYTES_MAX:
                raise LimitError("bytes of a key's state", len(encoded), CODEC_BYTES_MAX, "keep a smaller object")
        except (Exception, SystemExit) as error:  # noqa: BLE001 - a user's function may raise anything
            raise RejectError(_format_step_error(self, error)) from None
        return _CODEC_PREFIX + encoded

    def decode_state(self, encoded: bytes | None) -> Any:
        """Return a stored state, or the initial one for None. Raise RejectError if it cannot be read.

        New fields get their initial values, and removed fields are dropped.
        """
        if encoded is None:
            return copy.deepcopy(self.state) if self.fields is None else self.fields.create()
        has_codec = encoded.startswith(_CODEC_PREFIX) and not encoded.startswith(EXTENDED_PREFIX)
        if not has_codec and self.fields is not None:
            return self.fields.load(encoded)
        advice = (
            "restore the earlier codec=, or give the step another table to start again from the rows in the lake; "
            "`edgewater jobs rerun` helps only if retention has frozen none of its results"
        )
        if self.codec is None or not has_codec:
            raise RejectError(f"step {self.name} has stored its state in another form; {advice}")
        try:
            return call_with_watchdog(self.codec[1], encoded[len(_CODEC_PREFIX) :])
        except (Exception, SystemExit) as error:  # noqa: BLE001 - a user's function may raise anything
            raise RejectError(f"{_format_step_error(self, error)} when loading a state; {advice}") from None


def _format_step_error(step: StatefulStep, error: BaseException) -> str:
    """Return a message like `step hot: KeyError: 'x' (alarms.py:9)`."""
    if isinstance(error, RejectError):
        return f"{format_step_prefix(step.name)}{error}"
    code = getattr(step.function, "__code__", None)
    file = "" if code is None else code.co_filename
    lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == file]
    location = f" ({file}:{lines[-1]})" if lines else ""
    return f"{format_step_prefix(step.name)}{type(error).__name__}: {error}{location}"
