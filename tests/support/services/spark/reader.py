"""The Spark process that `read_with_spark` starts, with the arguments JARS REQUEST ANSWER.

It collects all rows in memory and writes them to the file ANSWER as a pickle of plain values.
"""

import json
import pickle
import runpy
import sys
from pathlib import Path
from typing import Any

from pyspark.sql import SparkSession  # type: ignore[import-not-found]

_SETTINGS = {
    "spark.ui.enabled": "false",
    "spark.driver.memory": "1g",
    "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
    "spark.sql.extensions": "io.delta.sql.DeltaSparkSessionExtension",
    "spark.sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
    "spark.sql.session.timeZone": "UTC",
    "spark.sql.shuffle.partitions": "1",
    # Made for tables of millions of files: by default 50 tasks for each table.
    "spark.databricks.delta.snapshotPartitions": "1",
    "spark.ui.showConsoleProgress": "false",
}


def _plain(value: Any) -> Any:
    return bytes(value) if isinstance(value, bytearray) else value


def _rows(frame: Any) -> list[dict[str, Any]]:
    return [{name: _plain(value) for name, value in row.asDict().items()} for row in frame.collect()]


def main(jars: str, request_file: str, answer_file: str) -> None:
    """Read the tables and run the scripts and queries that `request_file` lists."""
    request = json.loads(Path(request_file).read_text())
    builder = SparkSession.builder.master("local[1]").config("spark.jars", ",".join(map(str, Path(jars).iterdir())))
    for name, value in _SETTINGS.items():
        builder = builder.config(name, value)
    spark = builder.getOrCreate()
    try:
        tables = {}
        for name, (folder, version) in request["tables"].items():
            reader = spark.read.format("delta")
            frame = (reader if version is None else reader.option("versionAsOf", version)).load(folder)
            tables[name] = (dict(frame.dtypes), _rows(frame))
            frame.createOrReplaceTempView(name)
        for script in request["scripts"]:
            runpy.run_path(script)
        answers = [_rows(spark.sql(query)) for query in request["queries"]]
    finally:
        spark.stop()
    Path(answer_file).write_bytes(pickle.dumps({"tables": tables, "answers": answers}))


if __name__ == "__main__":
    main(*sys.argv[1:])
