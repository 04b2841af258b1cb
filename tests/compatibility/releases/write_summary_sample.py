"""Write the sample `summaries`: a lake whose large file has a summary, and a row with a timestamp from the future.

`add_release.py` runs this with the release's code. All readings are temperatures of 2025-01-15.

    device   ts                 received_at   value
    filler   08:00              08:00         1, in 100,000 rows
    boiler   09:00              09:00         20
    boiler   2035-01-15 09:30   09:30         99
    boiler   10:00              10:00         21
"""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa

import lake
from tests.compatibility.releases.release_commands import edgewater

MIDNIGHT = datetime(2025, 1, 15, tzinfo=UTC)


def build_row(device: str, hour: float, value: float, year: int = 2025) -> dict[str, object]:
    received_at = MIDNIGHT + timedelta(hours=hour)
    ts = received_at.replace(year=year)
    return {"device": device, "name": "temperature", "ts": ts, "received_at": received_at, "value": value}


def main() -> None:
    rows = [build_row("filler", 8, 1.0)] * 100_000
    rows += [build_row("boiler", 9, 20.0), build_row("boiler", 9.5, 99.0, 2035), build_row("boiler", 10, 21.0)]
    with lake.open("data/lake", create=True) as here, here.transaction() as change:
        change.append("readings", pa.Table.from_pylist(rows))
    edgewater("lake", "maintain", "--once", "--dir", "data")
    assert any("summar" in str(path) for path in Path("data").rglob("*.parquet")), "no summary was written"


if __name__ == "__main__":
    main()
