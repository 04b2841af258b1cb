"""The list of Edgewater's own tables has every table that the source names."""

import ast
import re
from pathlib import Path

from lake.tables import own_tables
from lake.tables.own_tables import STATE_TABLES

ROOT = Path(own_tables.__file__).parents[2]
PACKAGES = ("lake", "stream_jobs", "edgewater_server")
TABLE_NAME = re.compile(r"(edgewater|job)_[a-z0-9_]+")
NOT_TABLES = {"edgewater_now", "edgewater_no_rows", "edgewater_id", "edgewater_time_us"}  # Names within queries.
# Columns of exports.
NOT_TABLES |= {"edgewater_key", "edgewater_row_key", "edgewater_row_device", "edgewater_row_fields"}
# Keys in the messages of a consumer group.
NOT_TABLES |= {"edgewater_links", "edgewater_has_partner", "edgewater_lake", "edgewater_refusal"}


def find_named_tables(source):
    """Return the values of a module's constants that are named as our tables are."""
    names = set()
    for statement in ast.parse(source).body:
        value = statement.value if isinstance(statement, ast.Assign | ast.AnnAssign) else None
        if isinstance(value, ast.Constant) and isinstance(value.value, str) and TABLE_NAME.fullmatch(value.value):
            names.add(value.value)
    return names


def test_every_table_that_the_source_names_is_in_the_list_and_no_other():
    sources = [path.read_text() for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    named = {
        name for source in sources if re.search('= "(edgewater|job)_', source) for name in find_named_tables(source)
    }
    assert named - NOT_TABLES == STATE_TABLES, "add a new table to lake/tables/own_tables.py"
