"""A table together with the time range of each of its files, by which a query leaves out files."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from lake.query.relations import Relation
from lake.views.file_summaries import TimeRange, measure_time_range, read_time_ranges


@dataclass(frozen=True, slots=True)
class TimedTable:
    """A relation, and the range of the timestamp `column` in each of its files."""

    relation: Relation
    column: str
    ranges: dict[str, TimeRange]

    @classmethod
    def load(cls, relation: Relation, column: str, summaries: Mapping[str, str]) -> TimedTable:
        """Read the footers that are not cached, from `summaries` if possible. Raise RejectError if one is damaged."""
        files = relation.files or []
        ranges = read_time_ranges([summaries.get(file, file) for file in files], relation.filesystem, column)
        return cls(relation, column, dict(zip(files, ranges, strict=True)))

    def list_ranges(self) -> list[TimeRange]:
        """Return the ranges of the files and of the uncommitted rows."""
        uncommitted = [] if self.relation.rows is None else [measure_time_range(self.relation.rows[self.column])]
        return [*self.ranges.values(), *uncommitted]

    def list_files(self, low_us: int, high_us: int) -> list[str]:
        """Return the files that may have rows from `low_us` to `high_us`."""
        return [file for file, item in self.ranges.items() if max(low_us, item.low_us) <= min(high_us, item.high_us)]

    def select_periods(self, periods: Sequence[tuple[int, int]]) -> Relation:
        """Return the table with only the files that may have rows in `periods`, or without a time."""
        files = []
        for file, times in self.ranges.items():
            if times.has_nulls or any(low <= times.high_us and times.low_us <= high for low, high in periods):
                files.append(file)
        return replace(self.relation, files=files)
