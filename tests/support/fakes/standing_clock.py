"""A device's clock that stands still, and the rows that it has flagged."""

from edge_agent.spool.spool import Spool
from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.system.wall_clock.sync_check import EARLIEST_US, ClockEvidence

TRUE_US = EARLIEST_US + 10**13
WRONG_US = 10**12
WAIT_S = 3.0


class Clocks:
    """A clock that stands at WRONG_US until it is set."""

    boot = "b1"
    now_us = WRONG_US

    def time_us(self) -> int:
        return self.now_us

    def monotonic_s(self) -> float:
        return 0.0

    def since_boot_us(self) -> int:
        return 0

    def offset_us(self) -> int:
        return self.now_us

    def evidence(self, *, stepped: bool = False) -> ClockEvidence:
        return ClockEvidence(service=True, synchronised=self.now_us == TRUE_US, stepped=stepped)


def read_rows(spool: Spool, stream: str) -> list[tuple[int, dict]]:
    """Return each spooled row of `stream` with the body version of its batch."""
    rows = []
    for session in spool.list_sessions():
        for spooled in spool.read(session.epoch, 1, 1 << 20, 100):
            header, body = wire.decode_header(spooled.message)
            if header.stream == stream:
                rows += [(header.body_version, row) for row in decode_rows(wire.batch_body(header, body), header.rows)]
    return rows
