"""Find the region of a step's input that has changed since its last pass, through commits or uncommitted rows."""

from collections.abc import Iterable

import pyarrow as pa
from msgspec.structs import replace

from lake.derived.slicing import find_appended_region, find_uncommitted_region
from lake.snapshots.progress import Progress
from lake.transaction_log.regions import BEFORE_ALL, EVERYTHING, Region, Span, clip_region, merge_spans

from .recent_rows import RecentRows
from .status import REPORTED_SPANS_MAX
from .step_input import StepInput


class InputChanges:
    """What the last pass has seen of the input."""

    def __init__(self) -> None:
        self._seen_files: tuple[str, ...] | None = None
        """The files with uncommitted rows in the last pass. None before the first one."""
        self._seen_rows: dict[str, pa.Table | None] | None = None
        """Those rows, by table."""
        self.recent_rows = RecentRows()

    @property
    def is_first_pass(self) -> bool:
        return self._seen_files is None

    def collect(self, source: StepInput, progress: Progress) -> tuple[Region, Progress]:
        """Return the rows that may have changed, and `progress` after them."""
        snapshot = source.snapshot
        tables = source.plan.tables
        committed = {table: snapshot.journal.find_changes(table, progress.processed) for table in tables}
        files = snapshot.list_uncommitted_files(*tables)
        is_new = progress.definition != source.definition
        has_lasting_change = is_new or any(committed.values())
        if not has_lasting_change and self._seen_files == files:
            return (), progress

        appended = None if has_lasting_change else self._find_appended(source)
        self._seen_files = files
        self._seen_rows = {table: snapshot.uncommitted_rows(table) for table in tables if table in snapshot.tables}
        uncommitted = {table: find_uncommitted_region(snapshot, table) for table in tables}
        provisional = source.slicer.find_affected(lambda table: uncommitted[table])
        updated = replace(
            progress,
            definition=source.definition,
            processed=snapshot.transaction if has_lasting_change else progress.processed,
            provisional=provisional,
        )

        ignored = []
        for table, region in committed.items():
            frozen = clip_region(region, end=progress.keep_from.get(table, BEFORE_ALL))
            ignored += [span for span in frozen if span.start > BEFORE_ALL]
        updated = add_ignored(updated, ignored)

        if is_new:
            self.recent_rows.clear()
            return EVERYTHING, updated
        if appended is not None:
            source.has_few_new_rows = True
            return appended, updated
        affected = source.slicer.find_affected(lambda table: committed[table])
        return merge_spans((*progress.provisional, *provisional, *affected)), updated

    def _find_appended(self, source: StepInput) -> Region | None:
        """Return what the uncommitted rows since the last pass affect, or None if the earlier ones need a new check."""
        if self._seen_rows is None:
            return None
        regions = {}
        for table in source.plan.tables:
            region = find_appended_region(source.snapshot, table, self._seen_rows.get(table))
            if region is None:
                return None
            regions[table] = region
        return source.slicer.find_affected(lambda table: regions[table])


def add_ignored(progress: Progress, spans: Iterable[Span]) -> Progress:
    """Return `progress` with these changes among those that came too late to be applied."""
    return replace(progress, ignored=merge_spans((*progress.ignored, *spans), REPORTED_SPANS_MAX))
