"""A subprocess of `lake_speed.py` that writes readings with one method and reports the cost.

    python benchmarks/support/lake_landing.py KIND FOLDER ROWS PARTS

KIND is one of `KINDS`. The readings are generated in memory, with dictionary-encoded device and name. They are written
in PARTS equal parts, one transaction each where the method has transactions, and then counted and summed. The output is
one JSON line with wall and CPU seconds, additional peak memory in MB, bytes on disk and whether the rows are correct.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

__all__ = ["KINDS"]

_START_US = 1_790_000_000_000_000
_DEVICES = 100
_NAMES = 10
_COUNT = "SELECT count(*) AS n, sum(round(value * 100)::BIGINT)::BIGINT AS value, sum(row)::BIGINT AS row FROM "
_DELTA = ("ts", "epoch", "seq", "row")
_DICTIONARIES = ("name", "value", "device")

Land = Callable[[str, list[pa.Table]], Callable[[], dict[str, int]]]
"""Land the parts in a folder; what it returns counts and sums the rows that are there."""


def readings(count: int) -> pa.Table:
    """Batches of 1000 readings, one device each, values rounded to 0.01."""
    index = np.arange(count)
    random = np.random.default_rng(1)

    def named(prefix: str, numbers: Any, different: int) -> pa.DictionaryArray:
        return pa.DictionaryArray.from_arrays(
            pa.array(numbers.astype(np.int32)), [f"{prefix}-{n}" for n in range(different)]
        )

    return pa.table(
        {
            "ts": pa.array(_START_US + index * 1000, pa.timestamp("us", tz="UTC")),
            "name": named("name", index % _NAMES, _NAMES),
            "value": np.round(20 + random.normal(0, 3, count), 2),
            "device": named("device", index // 1000 % _DEVICES, _DEVICES),
            "epoch": np.full(count, 813_000_000_000_000_001),
            "seq": index // 1000,
            "row": (index % 1000).astype(np.int32),
        }
    )


def _counted(source: str) -> dict[str, int]:
    import duckdb

    (found,) = duckdb.sql(_COUNT + source).fetchall()
    return dict(zip(("n", "value", "row"), found, strict=True))


def _pyarrow(**encodings: Any) -> Land:
    def land(folder: str, parts: list[pa.Table]) -> Callable[[], dict[str, int]]:
        for number, part in enumerate(parts):
            with pq.ParquetWriter(
                f"{folder}/{number}.parquet", part.schema, compression="zstd", compression_level=1, **encodings
            ) as writer:
                writer.write_table(part)
        return lambda: _counted(f"'{folder}/*.parquet'")

    return land


def _edgewater(*, aggregates: bool) -> Land:
    def land(folder: str, parts: list[pa.Table]) -> Callable[[], dict[str, int]]:
        import lake
        from lake.tables.aggregate import partials_from

        with lake.open(f"{folder}/lake", create=True) as here:
            for part in parts:
                here.commit({"landed": part, "landed_1m": partials_from(part)} if aggregates else {"landed": part})
        return lambda: dict(here.query(_COUNT + "landed").arrow().to_pylist()[0])

    return land


def _deltalake(folder: str, parts: list[pa.Table]) -> Callable[[], dict[str, int]]:
    from deltalake import DeltaTable, WriterProperties, write_deltalake

    properties = WriterProperties(compression="ZSTD", compression_level=1)
    for part in parts:
        write_deltalake(f"{folder}/table", part, mode="append", writer_properties=properties)
    files = DeltaTable(f"{folder}/table").file_uris()
    return lambda: _counted(f"read_parquet({files})")


def _pyiceberg(folder: str, parts: list[pa.Table]) -> Callable[[], dict[str, int]]:
    from pyiceberg.catalog.sql import SqlCatalog

    catalog = SqlCatalog("benchmark", uri=f"sqlite:///{folder}/catalog.db", warehouse=f"file://{folder}")
    catalog.create_namespace("lake")
    # It takes no dictionaries.
    plain = parts[0].schema
    for name in ("name", "device"):
        plain = plain.set(plain.get_field_index(name), pa.field(name, pa.string()))
    properties = {"write.parquet.compression-codec": "zstd", "write.parquet.compression-level": "1"}
    table = catalog.create_table("lake.landed", plain, properties=properties)
    for part in parts:
        table.append(part.cast(plain))
    files = [task.file.file_path.removeprefix("file://") for task in table.scan().plan_files()]
    return lambda: _counted(f"read_parquet({files})")


def _duckdb(folder: str, parts: list[pa.Table]) -> Callable[[], dict[str, int]]:
    import duckdb

    with duckdb.connect() as connection:
        for number, part in enumerate(parts):
            connection.register("part", part)
            connection.sql("SELECT * FROM part").write_parquet(f"{folder}/{number}.parquet", compression="zstd")
    return lambda: _counted(f"'{folder}/*.parquet'")


KINDS: dict[str, Land] = {
    "pyarrow": _pyarrow(),
    "pyarrow, the lake's encodings": _pyarrow(
        use_dictionary=list(_DICTIONARIES), column_encoding=dict.fromkeys(_DELTA, "DELTA_BINARY_PACKED")
    ),
    "edgewater": _edgewater(aggregates=False),
    "edgewater with aggregates": _edgewater(aggregates=True),
    "deltalake": _deltalake,
    "pyiceberg": _pyiceberg,
    "duckdb": _duckdb,
}


def _peak_mb() -> float:
    (line,) = [line for line in Path("/proc/self/status").read_text().splitlines() if line.startswith("VmHWM")]
    return int(line.split()[1]) * 1024 / 1e6


def _rss_mb() -> float:
    (line,) = [line for line in Path("/proc/self/status").read_text().splitlines() if line.startswith("VmRSS")]
    return int(line.split()[1]) * 1024 / 1e6


def _sizes(folder: str) -> Iterator[int]:
    return (path.stat().st_size for path in Path(folder).rglob("*.parquet"))


def main() -> None:
    """See the module."""
    kind = sys.argv[1]
    folder = sys.argv[2]
    rows = int(sys.argv[3])
    parts = int(sys.argv[4])
    table = readings(rows)
    wanted = {
        "n": rows,
        "value": int(np.round(table["value"].to_numpy() * 100).sum()),
        "row": int(table["row"].to_numpy().sum()),
    }
    KINDS[kind](f"{folder}/warm", [table.slice(0, 1000)])
    each = -(-rows // parts)
    slices = [table.slice(begin, each) for begin in range(0, rows, each)]
    Path("/proc/self/clear_refs").write_text("5")  # the peak begins anew here
    before_mb = _rss_mb()
    cpu_s = time.process_time()
    began_s = time.perf_counter()
    count = KINDS[kind](f"{folder}/here", slices)
    found: dict[str, Any] = {"seconds": time.perf_counter() - began_s, "cpu_s": time.process_time() - cpu_s}
    found |= {"extra_mb": _peak_mb() - before_mb, "bytes": sum(_sizes(f"{folder}/here")), "right": count() == wanted}
    print(json.dumps(found))


if __name__ == "__main__":
    main()
