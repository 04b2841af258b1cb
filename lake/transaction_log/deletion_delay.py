"""The setting of `edgewater lake keep-files`: how long replaced files and Delta versions stay for other engines.

It is the state of one consumer position, so that all processes agree on it and backups have it. It does not affect the
transaction log's rules or the lake's own snapshots. `maintenance/kept_history.py` carries it out.
"""

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from lake.transaction_log.log_state import LogState

DELAY_POSITION = "edgewater_files/kept", 0


class _State(msgspec.Struct, frozen=True):
    delay_s: int


def encode_deletion_delay(delay_s: int) -> bytes:
    return msgspec.json.encode(_State(delay_s))


def get_deletion_delay_s(log_state: LogState) -> int:
    """Return for how long replaced files are kept. Raise StopError if the setting is invalid."""
    default_s = log_state.parameters.snapshots_kept_s
    position = log_state.chains.get(DELAY_POSITION)
    if position is None or position.state.base is None:
        return default_s

    try:
        state = msgspec.json.decode(position.state.base.inline or b"", type=prepare_type(_State))
    except DECODE_ERRORS as error:
        raise StopError(f"cannot tell how long replaced files are kept ({error}); upgrade Edgewater") from None
    return max(state.delay_s, default_s)


def is_deletion_delayed(log_state: LogState) -> bool:
    """Return True if replaced files are kept for longer than the lake's own snapshots need them."""
    return get_deletion_delay_s(log_state) > log_state.parameters.snapshots_kept_s
