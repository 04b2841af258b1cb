"""The consumer position that holds the tombstones of erased devices (see `tombstones.py`)."""

TOMBSTONES_POSITION = "edgewater_devices/erased", 0
HISTORY_DELETED = 1
"""The position's offset once maintenance has deleted the history before the last erasure, which sets it to 0."""
ROWS_REMAIN = 2
"""The position's offset between the transactions of an erasure, whose device is the last of the tombstones."""

UNDONE_POSITION = "edgewater_devices/undone", 0
"""Lists the devices whose erasure a rollback of the transaction log has undone, until they are erased again."""
