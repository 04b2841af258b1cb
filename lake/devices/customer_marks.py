"""Store which devices have had a customer, so that their history reaches no other one without consent.

The table `edgewater_customer_marks` has a row for each device with rows that a limited viewer has lost. Only erasing
the device removes it. The state of one consumer position has the viewers' selectors up to which the marks are complete,
as a JSON object from name to selector. It is missing until the first marks are computed.

Limits: one row for each device, or a few if commands run at the same time.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING

import msgspec
import pyarrow as pa

from edgewater.errors import StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from lake.devices.selector import Selector
from lake.tables.own_tables import CUSTOMER_MARKS
from lake.tables.staging import PositionUpdate

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

_SELECTORS_POSITION = "edgewater_devices/viewers", 0
_SCHEMA = pa.schema([("device", pa.string()), ("marked_at", pa.timestamp("us", tz="UTC"))])


@dataclass(frozen=True, slots=True)
class MarksUpdate:
    """The devices to mark, and the position that records the selectors. They belong in one transaction."""

    devices: frozenset[str] = frozenset()
    links: tuple[PositionUpdate, ...] = ()

    def build_tables(self, now: datetime) -> dict[str, pa.Table]:
        """Return the rows to append, by table."""
        rows = [{"device": device, "marked_at": now} for device in sorted(self.devices)]
        return {CUSTOMER_MARKS: pa.Table.from_pylist(rows, _SCHEMA)} if rows else {}


NO_MARKS = MarksUpdate()


def read_marked_devices(snapshot: InternalSnapshot) -> set[str]:
    """Return the devices that a limited viewer has lost."""
    if CUSTOMER_MARKS not in snapshot.tables:
        return set()
    return set(snapshot.query(f"FROM {CUSTOMER_MARKS}").arrow()["device"].to_pylist())


def read_recorded_limits(snapshot: InternalSnapshot) -> dict[str, Selector] | None:
    """Return the selectors by viewer, or None if none were ever recorded. Raise StopError if the record is invalid."""
    state = snapshot.progress.read_state(*_SELECTORS_POSITION)
    if not state:
        return None

    try:
        return msgspec.json.decode(state, type=prepare_type(dict[str, Selector]))
    except DECODE_ERRORS as error:
        raise StopError(f"the list of limited viewers cannot be read ({error}); upgrade Edgewater") from None


def plan_marks(snapshot: InternalSnapshot, marked: set[str], limits: Mapping[str, Selector]) -> MarksUpdate:
    """Return what `snapshot` lacks of the `marked` devices and the viewers' `limits`."""
    devices = frozenset(marked - read_marked_devices(snapshot))
    if read_recorded_limits(snapshot) == limits:
        return MarksUpdate(devices)

    state = msgspec.json.encode(dict(limits))
    return MarksUpdate(devices, (snapshot.progress.update_state(*_SELECTORS_POSITION, state),))
