"""The tables of streams whose columns a job or a mapping declares. Without rows, they are empty and not missing."""

import pyarrow as pa

from lake.commits import Commits
from lake.query.syntax.analysis import analyze_query
from lake.refresh.placeholders import create_placeholders
from lake.tables.schema import BUILTIN_TABLES, READINGS

from .arrow_columns import PROVENANCE, StreamColumns, get_arrow_type
from .job import Job


def build_stream_schema(columns: StreamColumns) -> pa.Schema:
    """Return the schema that the default job gives the table of a stream with these columns."""
    types = {"ts": READINGS.field("ts").type}
    types |= {name: get_arrow_type(kind) for name, kind in columns.items()}
    types |= {name: READINGS.field(name).type for name in PROVENANCE if name in READINGS.names}
    return pa.schema(types)


def list_declared_schemas(job: Job) -> dict[str, pa.Schema]:
    """Return the schema of each stream that the job declares, by the name of its table."""
    return {
        stream.lower(): build_stream_schema(columns)
        for stream, columns in job.streams.items()
        if stream.lower() not in BUILTIN_TABLES
    }


def create_declared_inputs(lake: Commits, job: Job) -> None:
    """Create the tables of the declared streams that the job reads from the lake, unless they have had rows."""
    inputs = {step.stream.lower() for step in job.stateful_steps}
    for query in job.queries.values():
        inputs.update(analyze_query(query.text).tables)
    declared = list_declared_schemas(job)
    create_placeholders(lake, {table: schema for table, schema in declared.items() if table in inputs})
