"""Write the sample `minutes`: a lake whose user has turned `readings_1m` from a table into a view.

`add_release.py` runs this with the release's code. The boiler sent 20 and 22 at 09:00, when the minutes were still
stored, and 30 at 09:01. The sample `lake` has the other kind of view, with which a worker creates a lake.
"""

from datetime import UTC, datetime

import lake
from tests.compatibility.releases.release_commands import edgewater, query

MINUTES = "SELECT minute(minute), count, sum FROM readings_1m ORDER BY minute"
STORED_MINUTES = [[0, 2, 42], [1, 1, 30]]


def append_temperature(minute: int, second: int, value: float) -> None:
    ts = datetime(2025, 1, 15, 9, minute, second, tzinfo=UTC)
    with lake.open("data/lake", create=True) as opened, opened.transaction() as change:
        change.append("readings", [{"ts": ts, "device": "boiler", "name": "temperature", "value": value}])


def main() -> None:
    append_temperature(0, 10, 20.0)
    append_temperature(0, 40, 22.0)
    assert "is a table" in edgewater("lake", "minutes", "--dir", "data")

    edgewater("lake", "minutes", "view", "--dir", "data")
    append_temperature(1, 10, 30.0)
    assert query(MINUTES) == STORED_MINUTES, query(MINUTES)


if __name__ == "__main__":
    main()
