"""Handle a device that boots with an unset clock: its rows are flagged, held back for a while, and corrected.

    system_clock.py    reads the machine's clocks and the state of its time service
    ca_time.py         asks the CA for its time
    sync_check.py      decides from both whether the clock is set, and which time the rows get (pure)
    unsynced_rows.py   flags and corrects the rows that an unset clock has timestamped (pure)
    correction.py      the state machine that applies this to the spool and persists its state there

docs/adr/0012-clocks-that-are-not-set.md explains the design.
"""

from __future__ import annotations

__all__: list[str] = []
