"""Collect the rows of one function, and keep those of the devices behind a gateway apart from the gateway's own.

Children's rows travel in batches of their own, whose first column is `device`. A server that does not know children
therefore still stores the gateway's rows.

Guarantees: a child with an invalid name or result loses only its own rows, with a warning.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from edge_agent.functions.api import ChildResult
from edge_agent.functions.ipc_messages import FunctionBatch
from edgewater import limits
from edgewater.errors import RejectError, quote_value
from edgewater.protocol.names import check_child, child_device
from edgewater.protocol.own_times import SINGLE_SAMPLE, Allowances, survey_samples
from edgewater.protocol.streams import READINGS

from .readings_collector import ReadingsCollector
from .table_collector import TableCollector, get_row_fields, is_row
from .value_warnings import ValueWarnings


def _split_children(result: object) -> tuple[object, list[ChildResult]]:
    """Return the gateway's own result and those of its children."""
    if type(result) is ChildResult:
        return None, [result]
    if isinstance(result, (list, tuple)) and ChildResult in map(type, result) and not is_row(result):
        own_rows = [item for item in result if not isinstance(item, ChildResult)]
        return own_rows, [item for item in result if isinstance(item, ChildResult)]
    return result, []


def _survey_children(children: list[ChildResult], ts_us: int) -> Allowances:
    """Return which times count among the rows of all children."""
    rows: list[object] = []
    for child in children:
        if is_row(child.result):
            rows.append(child.result)
        elif isinstance(child.result, (list, tuple)):
            rows += filter(is_row, child.result[:1])  # The collector surveys the several rows of one child.
    return survey_samples([get_row_fields(row) for row in rows], ts_us)


class FunctionCollector:
    """Buffers a function's rows until they fill a batch. `device` is the agent's name, if that is known."""

    def __init__(self, function: str, stream: str, batch_rows: int, device: str = "") -> None:
        self.notes = ValueWarnings(function)
        self._function = function
        self._stream = stream
        self._batch_rows = batch_rows
        self._device = device
        self._own = self._create_collector()
        self._children: ReadingsCollector | TableCollector | None = None
        self._child_names: set[str] = set()

    def _create_collector(self) -> ReadingsCollector | TableCollector:
        if self._stream == READINGS:
            return ReadingsCollector(self._batch_rows, self._function, self.notes)
        return TableCollector(self._function, self._stream, self._batch_rows, self.notes)

    @property
    def rows(self) -> int:
        """The number of buffered rows."""
        return self._own.rows + (0 if self._children is None else self._children.rows)

    def add(self, result: object, ts_us: int) -> Iterator[FunctionBatch]:
        """Add the result of a call that started at `ts_us`, and yield the batches that become full.

        Raise RejectError if the result does not have the shape of rows. The caller must exhaust the iterator.
        """
        own_result, children = _split_children(result)
        batches = self._own.add(own_result, ts_us)
        return itertools.chain(batches, self._add_children(children, ts_us)) if children else batches

    def _add_children(self, children: list[ChildResult], ts_us: int) -> Iterator[FunctionBatch]:
        if self._children is None:
            self._children = self._create_collector()
        allowances = _survey_children(children, ts_us) if len(children) > 1 else SINGLE_SAMPLE
        for child in children:
            try:
                self._check_child(child)
                yield from self._children.add(child.result, ts_us, child.name, allowances=allowances)
            except RejectError as error:
                self.notes.record_dropped_value(child.name, RejectError(f"child {quote_value(child.name)}: {error}"))

    def _check_child(self, child: ChildResult) -> None:
        name: object = child.name
        if not isinstance(name, str):
            raise RejectError('its name must be text, as f"meter-{unit}"')
        if _split_children(child.result)[1]:
            raise RejectError("it cannot have children of its own")
        if name in self._child_names:
            return
        check_child(name)
        if self._device:
            child_device(self._device, name)
        if len(self._child_names) < limits.CHILDREN_MAX:
            self._child_names.add(name)
        else:
            self.notes.warn_once(
                "children",
                f"a gateway has at most {limits.CHILDREN_MAX:,} children with a status and a silence alarm; "
                f"the rows of {quote_value(name)} are stored all the same",
            )

    def flush(self) -> Iterator[FunctionBatch]:
        """Yield the buffered rows."""
        yield from self._own.flush()
        if self._children is not None:
            yield from self._children.flush()
