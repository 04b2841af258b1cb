"""The rows of a gateway's children while its clock is not set."""

from contextlib import closing
from pathlib import Path

import pytest

from edge_agent.clock.correction import create_clock_corrector
from edge_agent.spool.spool import NewBatch
from edgewater.protocol import wire
from tests.support.data.child_batches import children_body
from tests.support.data.spooled import append_batches, open_spool
from tests.support.fakes.standing_clock import TRUE_US, WAIT_S, WRONG_US, Clocks, read_rows


@pytest.mark.parametrize("was_sent", [False, True])
def test_childrens_rows_are_corrected_or_get_a_correction_each_also_after_a_restart(
    tmp_path: Path, was_sent: bool
) -> None:
    clocks = Clocks()
    with closing(open_spool(tmp_path, clock=clocks)) as spool:
        corrector = create_clock_corrector(spool, clocks, WAIT_S)
        assert corrector is not None
        corrector.step(0, answered=was_sent)
        append_batches(
            spool, corrector.flag_or_correct(NewBatch("readings", 2, children_body(["a", "b"], time_us=WRONG_US)))
        )
        corrector.step(WAIT_S, answered=was_sent)
    with closing(open_spool(tmp_path, clock=clocks, first_random=9)) as spool:
        corrector = create_clock_corrector(spool, clocks, WAIT_S)
        assert corrector is not None
        clocks.now_us = TRUE_US
        for now_s in range(10, 20):
            corrector.step(now_s, answered=True)
        assert corrector.state == "set"
        readings = read_rows(spool, "readings")
        corrections = read_rows(spool, "clock_corrections")

    shifts_us = {(row.get("device"), row["clock"]): row["shift_us"] for _, row in corrections}
    assert [(version, row.get("device")) for version, row in corrections] == [(1, None), (3, "a"), (3, "b")] * was_sent
    for (version, row), child in zip(readings, "ab", strict=True):
        assert (version, row["device"]) == (wire.CHILDREN_VERSION, child)
        assert row["ts"] + (shifts_us[child, row["unset_clock"]] if was_sent else 0) == TRUE_US
