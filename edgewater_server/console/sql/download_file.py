"""A file that the console sends as a download, with the headers that say whether retention has thinned it."""

from __future__ import annotations

from typing import IO, Any, NamedTuple

from edgewater.errors import RejectError

__all__ = ["CSV_MEDIA_TYPE", "Download", "DownloadTooLargeError"]

CSV_MEDIA_TYPE = "text/csv; charset=utf-8"


class DownloadTooLargeError(RejectError):
    """The result does not fit into a download. The message quotes none of its data. Ask for less."""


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
        name = f"{self.stem}{'-partly-expired' if self.note else ''}.{self.suffix}"
        headers = {"content-disposition": f'attachment; filename="{name}"'}
        if self.note or self.warning:
            headers["edgewater-note"] = f"{self.note} {self.warning}".strip()
        return headers
