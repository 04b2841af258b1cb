"""Find the delays of the jobs whose results a panel reads, so that a failing job marks only its own panels."""

from collections.abc import Iterable, Sequence

from edgewater.protocol.streams import PARTIALS_SUFFIX
from edgewater_server.console.monitoring.delays import Delay, affects_job
from lake.snapshots.catalog import CatalogEntry
from lake.tables.schema import BUILTIN_TABLES

_CONCEALED_TEXT = "The calculation is behind, so new results may be missing"


def select_delays(
    delays: Sequence[Delay], catalog: Sequence[CatalogEntry], tables: Iterable[str], *, is_limited: bool
) -> list[Delay]:
    """Return those of the jobs' `delays` that hold up `tables`. A limited viewer learns no name and no error."""
    jobs = _find_writing_jobs(catalog, tables)
    selected = [delay for delay in delays if any(affects_job(delay, job) for job in jobs)]
    if is_limited:
        return [Delay(text=_CONCEALED_TEXT, since=delay["since"], device="") for delay in selected[:1]]
    return [Delay(text=delay["text"], since=delay["since"], device="") for delay in selected]


def _find_writing_jobs(catalog: Sequence[CatalogEntry], tables: Iterable[str]) -> set[str]:
    """Return the jobs that write `tables` or their inputs. A view is current even while its job is not running."""
    jobs = set()
    visited = set(BUILTIN_TABLES)
    pending = list(tables)
    while pending:
        table = pending.pop().lower().removesuffix(PARTIALS_SUFFIX)
        if table in visited:
            continue
        visited.add(table)

        for entry in catalog:
            if entry.name == table:
                pending += entry.reads
                if entry.kind != "view":
                    jobs.add(entry.job_name)
    return jobs
