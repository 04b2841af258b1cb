"""Capture what a function prints, mask its secrets, and pass it on line by line.

The process's standard output and error are one pipe, so output of C libraries and subprocesses is captured too. Each
line goes to the agent's log, and to a callback.

Limits: a line is passed on when it ends, when it exceeds LINE_CHARACTERS_MAX, or when the process ends.
"""

from __future__ import annotations

import codecs
import contextlib
import os
import sys
from collections.abc import Callable

from edgewater.status.service_environment import wants_json_logs

from .secret_masking import SecretMasker

LINE_CHARACTERS_MAX = 8192
_READ_BYTES = 64 * 1024
"""The capacity of a pipe on Linux, so one read empties it."""


class OutputCapture:
    """The pipe of one process. Call `read()` whenever it is readable, and `close()` after the process has ended."""

    def __init__(self, masker: SecretMasker, on_lines: Callable[[list[str]], None]) -> None:
        # The agent keeps the writing end open too, so that a function that closes its output causes no end of file.
        self._read_descriptor, self.write_descriptor = os.pipe()
        os.set_blocking(self._read_descriptor, False)
        self._masker = masker
        self._on_lines = on_lines
        self._decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        self._unfinished = ""
        self._closed = False

    def fileno(self) -> int:
        return self._read_descriptor

    def read(self) -> None:
        """Pass on the complete lines that have arrived."""
        if self._closed:
            return  # The selector reported the end of the process and its last output together.
        try:
            data = os.read(self._read_descriptor, _READ_BYTES)
        except BlockingIOError:
            return

        text = self._unfinished + self._decoder.decode(data)
        finished, newline, self._unfinished = text.rpartition("\n")
        if newline:
            self._pass_on(self._masker.mask(finished))

        if len(self._unfinished) > LINE_CHARACTERS_MAX + self._masker.characters_max:
            # The end is held back, because it may be the beginning of a secret.
            masked = self._masker.mask(self._unfinished)
            cut = max(0, len(masked) - self._masker.characters_max)
            self._unfinished = masked[cut:]
            self._pass_on(masked[:cut])

    def close(self) -> None:
        """Pass on the remaining output, and close the pipe."""
        self.read()
        if self._unfinished:
            self._pass_on(self._masker.mask(self._unfinished))
        self._closed = True
        os.close(self._read_descriptor)
        os.close(self.write_descriptor)

    def _pass_on(self, text: str) -> None:
        lines = text.split("\n")
        # As in `logging`, a log that cannot be written must not end the agent.
        with contextlib.suppress(OSError):
            if wants_json_logs():
                for line in lines:
                    print(line)  # Each becomes a record of the level INFO.
            else:
                print(text, file=sys.stderr, flush=True)
        self._on_lines(lines)
