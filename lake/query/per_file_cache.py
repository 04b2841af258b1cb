"""What a question finds in each file of a table, kept for the next time: a lake's files never change.

For questions whose answer can be merged from answers over parts of the rows: counts, sums, ends. Asked again, they read
the files that came since, whatever removals and maintenance have made of the others.

**Bounds**: KEPT_BYTES for all questions of a process, the last ones; one that takes half of it is not kept. Files in an
object store are read each time.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from threading import Lock

import pyarrow as pa

import lake.lazy_imports.pyarrow_compute as pc
from lake.query.engine import Limits, run_own
from lake.query.raw_rows import stored_as
from lake.query.relations import Relation

__all__ = ["KEPT_BYTES", "by_file"]

KEPT_BYTES = 64_000_000
_FILE_BYTES = 2000
"""What a file takes beside the rows found in it."""
_FILE = "edgewater file"

_kept: OrderedDict[tuple[object, ...], tuple[int, Mapping[str, pa.Table]]] = OrderedDict()
"""Table, SQL and parameters -> the size, and by the location of each file what was found in it."""
_lock = Lock()


def by_file(
    relation: Relation, live: Collection[str], columns: str, where: str, parameters: Sequence[object], limits: Limits
) -> pa.Table:
    """`SELECT columns WHERE where GROUP BY ALL` over the stored rows of each file of `relation`, one after the other.

    `live` are the files that the table has, `columns` and `where` constant SQL."""
    sql = f"{columns} FROM {stored_as(relation)} WHERE {where} GROUP BY ALL"
    files = relation.files
    if relation.filesystem is not None or not files:
        return run_own(relation, f"SELECT {sql}", parameters, limits).arrow()
    held = []
    if relation.rows is not None:
        held = [run_own(replace(relation, files=None), f"SELECT {sql}", parameters, limits).arrow()]
        relation = replace(relation, rows=None)
    question = (relation.name, columns, where, *parameters)
    with _lock:
        known = _kept[question][1] if question in _kept else {}
        if known:
            _kept.move_to_end(question)
    new = [file for file in files if file not in known]
    if new:
        sql = f'SELECT "{_FILE}", {sql} ORDER BY "{_FILE}"'
        found = run_own(replace(relation, files=new, file_column=_FILE), sql, parameters, limits).arrow()
        known = {file: rows for file, rows in known.items() if file in live} | _parts(found.combine_chunks(), new)
        _keep(question, known)
    return pa.concat_tables([*held, *(known[file] for file in files)])


def _parts(found: pa.Table, files: Iterable[str]) -> dict[str, pa.Table]:
    """The rows of each file, which come together; of one without any an empty table."""
    rows, start = found.drop_columns([_FILE]), 0
    parts = dict.fromkeys(files, rows.slice(0, 0))
    for file, count in zip(*pc.value_counts(found[_FILE]).flatten(), strict=True):
        parts[file.as_py()] = rows.slice(start, count.as_py())
        start += count.as_py()
    return parts


def _keep(question: tuple[object, ...], known: Mapping[str, pa.Table]) -> None:
    size = sum(rows.nbytes + _FILE_BYTES for rows in known.values())
    with _lock:
        _kept.pop(question, None)
        if size * 2 < KEPT_BYTES:
            _kept[question] = size, known
        while sum(size for size, _ in _kept.values()) > KEPT_BYTES:
            _kept.popitem(last=False)
