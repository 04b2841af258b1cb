"""Label write errors on standard output, so that its closed pipe or full disk can be told from other errors."""

from __future__ import annotations

import codecs
import errno
import io
import os
import sys
from typing import Any

STANDARD_OUTPUT = "standard output"


class _LabelledStdout(io.FileIO):
    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if sys.platform == "win32" and error.errno == errno.EINVAL:
                # This is how Windows reports that the reader has closed the pipe.
                raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE), STANDARD_OUTPUT) from None
            error.filename = STANDARD_OUTPUT
            raise


def _handle_encode_error(
    error: UnicodeEncodeError | UnicodeDecodeError | UnicodeTranslateError,
) -> tuple[str | bytes, int]:
    """Write the undecodable bytes of a file name unchanged, and escape characters that the locale cannot encode."""
    try:
        return codecs.lookup_error("surrogateescape")(error)
    except UnicodeError:
        return codecs.backslashreplace_errors(error)


def label_stdout_errors() -> None:
    """Replace sys.stdout with a stream whose errors have STANDARD_OUTPUT as their file name.

    Do nothing if sys.stdout has already been replaced, as it is in tests.
    """
    old = sys.stdout
    if not isinstance(old, io.TextIOWrapper):
        return
    # With PYTHONUNBUFFERED there is no buffer between text and file.
    raw = getattr(old.buffer, "raw", old.buffer)
    if not isinstance(raw, io.FileIO) or isinstance(raw, _LabelledStdout) or raw.fileno() != 1:
        return
    old.flush()
    codecs.register_error("edgewater.shown", _handle_encode_error)
    labelled: Any = _LabelledStdout(1, "w", closefd=False)
    sys.stdout = io.TextIOWrapper(
        labelled if raw is old.buffer else io.BufferedWriter(labelled),
        encoding=old.encoding,
        errors="edgewater.shown",
        line_buffering=old.line_buffering,
        write_through=old.write_through,
    )


def discard_stdout() -> None:
    """Redirect standard output to /dev/null, so that flushing its buffer at interpreter exit does not fail again."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, 1)
    os.close(nowhere)
