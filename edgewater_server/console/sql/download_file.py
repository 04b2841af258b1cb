"""A file that the console sends as a download, with the headers that say whether retention has thinned it."""

from collections.abc import Callable, Mapping
from typing import IO, TYPE_CHECKING, Any, NamedTuple

from edgewater.errors import RejectError, quote_value

if TYPE_CHECKING:
    import pyarrow as pa
from lake.planner.halted_tables import NOT_UPDATED

CSV_MEDIA_TYPE = "text/csv; charset=utf-8"


class DownloadTooLargeError(RejectError):
    """The result does not fit into a download. The message quotes none of its data. Ask for less."""


class WorkbookTooLargeError(DownloadTooLargeError):
    """The result does not fit into a workbook. Ask for CSV, whose limit it had not reached."""


class FileStyle(NamedTuple):
    """How the result of a query is written to a file."""

    for_people: bool = False
    """See `write_csv()`. Without it, a file keeps the bytes on which programs rely."""
    shown_zone: str | None = None
    """The zone of the file's times, if it is not that of the query."""
    annotate: Callable[[pa.RecordBatch], pa.RecordBatch] | None = None
    """Renames or adds columns in each batch. It is also called with an empty one, which gives the header."""


PLAIN_STYLE = FileStyle()


def parse_style(params: Mapping[str, str]) -> FileStyle:
    """Return the style that a request asks for. The console's buttons send `spreadsheet=1`."""
    text = params.get("spreadsheet", "0")
    if text not in ("0", "1"):
        raise RejectError(f"spreadsheet={quote_value(text)} is neither 0 nor 1")
    return FileStyle(for_people=text == "1")


class Download(NamedTuple):
    """A temporary file, which is deleted when it is closed. `note` says what it lacks, in ASCII, or is empty."""

    file: IO[Any]
    stem: str
    suffix: str
    media_type: str
    note: str
    warning: str = ""
    """Anything else that the user should know about the file, in ASCII."""

    def build_headers(self) -> dict[str, str]:
        # The name stays with a file that is passed on.
        mark = "-out-of-date" if NOT_UPDATED in self.note else "-partly-expired"
        name = f"{self.stem}{mark if self.note else ''}.{self.suffix}"
        headers = {"content-disposition": f'attachment; filename="{name}"'}
        if self.note or self.warning:
            headers["edgewater-note"] = f"{self.note} {self.warning}".strip()
        return headers
