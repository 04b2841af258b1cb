"""Place a job's rows on a page's time axis. A row of a day or month begins at that date's midnight on the page."""

from dataclasses import dataclass
from datetime import datetime, time, timedelta

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.system.zone_rules import load_zone
from lake.tables.sql_quoting import quote_literal

from .time_meaning import TimeKind, TimeMeaning


@dataclass(frozen=True, slots=True)
class JobCalendar:
    """Converts between a table's `ts`, which has `meaning`, and the times of a page in `page_zone`."""

    meaning: TimeMeaning
    page_zone: str

    @classmethod
    def create(cls, meaning: TimeMeaning, column_type: pa.DataType, table_zone: str, page_zone: str) -> JobCalendar:
        """Return the calendar of a table whose queries run in `table_zone`."""
        is_date = pa.types.is_date(column_type)
        if is_date or (meaning.has_days and column_type.tz is None):
            # Without a zone of its own, the column is compared in that of the query.
            return cls(TimeMeaning(TimeKind.DATE, table_zone, meaning.has_months), page_zone)

        try:
            load_zone(meaning.zone)
        except RejectError:  # DuckDB also knows names such as PST.
            meaning = TimeMeaning(TimeKind.UNKNOWN, table_zone)
        return cls(meaning, page_zone)

    @property
    def _moves_rows(self) -> bool:
        return self.meaning.has_days and self.meaning.zone != self.page_zone

    def build_page_time(self) -> str:
        """Return the SQL of the time at which the page shows a row."""
        if not self._moves_rows:
            return "ts::TIMESTAMPTZ"
        date = f"timezone({quote_literal(self.meaning.zone)}, ts::TIMESTAMPTZ)::DATE"
        return f"timezone({quote_literal(self.page_zone)}, {date}::TIMESTAMP)"

    def convert_bound(self, page_s: float) -> float:
        """Return the `ts` that divides the rows as the Unix time `page_s` divides them on the page."""
        if not self._moves_rows:
            return page_s

        page_zone = load_zone(self.page_zone)
        date = datetime.fromtimestamp(page_s, page_zone).date()
        if datetime.combine(date, time(), page_zone).timestamp() < page_s:
            date += timedelta(days=1)
        return datetime.combine(date, time(), load_zone(self.meaning.zone)).timestamp()

    def explain_zones(self, start_s: float, end_s: float) -> str:
        """Return a warning if the rows may stand for days that begin at another time than the page's, or ""."""
        if self.meaning.kind != TimeKind.UNKNOWN:
            return ""

        zones = load_zone(self.meaning.zone), load_zone(self.page_zone)
        for at_s in (start_s, (start_s + end_s) / 2, end_s):
            job_offset, page_offset = (datetime.fromtimestamp(at_s, zone).utcoffset() for zone in zones)
            if job_offset != page_offset:
                return (
                    f"The results were computed in the time zone {self.meaning.zone}, and are shown in "
                    f"{self.page_zone}, so a day or month may count in the one before it."
                )
        return ""
