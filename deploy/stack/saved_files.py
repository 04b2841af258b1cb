"""Loads the files of functions and jobs again when they are saved while `edgewater up` runs.

A saved file is checked first, in a process of its own (`edgewater functions check`, `edgewater jobs check`). When it
loads, its job or its functions are started again; a broken one is told with its line, and the version before goes on.

**Delivery**: they end in order, so no row is lost; the functions of other files go on meanwhile. **Bounds**: one
look every LOOK_S; a check may take CHECK_TIMEOUT_S; several files of one part are loaded when all of them are whole.
"""

from __future__ import annotations

import contextlib
import hashlib
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from .service_supervisor import Supervisor, edgewater_command, ends_with_us

__all__ = ["SavedFiles"]

LOOK_S = 0.5
CHECK_TIMEOUT_S = 60.0
_MESSAGE = "edgewater: "
_ADVICE = "; fix the file, then start again"


@dataclass(slots=True)
class _File:
    path: Path
    service: str
    kind: str
    """`functions` or `jobs`, whose `check` looks at it."""
    running: bytes
    """Digest of what was loaded last."""
    saved: bytes
    stamp: object = None
    check: subprocess.Popen[bytes] | None = None
    said: IO[bytes] = field(default_factory=tempfile.TemporaryFile)
    give_up_at_s: float = 0.0
    whole: bool = True


class SavedFiles:
    """Of one run of `up`. `say` is told what is loaded, and what is not."""

    def __init__(self, supervisor: Supervisor, say: Callable[[str], None]) -> None:
        self._supervisor = supervisor
        self._say = say
        self._files: list[_File] = []
        self._look_at_s = 0.0

    def watch(self, service: str, kind: str, files: Sequence[Path]) -> None:
        """Look at these from now on; call before `service`, which loads them, is started."""
        for path in files:
            digest = _digest(path)
            self._files.append(_File(path, service, kind, digest, digest, _stamp(path)))

    def look(self) -> None:
        """Take the next step with each file that was saved."""
        now_s = time.monotonic()
        for file in self._files:
            if file.check is not None:
                self._judge(file, now_s)
        if now_s < self._look_at_s:
            return
        self._look_at_s = now_s + LOOK_S
        for file in self._files:
            stamp = _stamp(file.path)
            if stamp != file.stamp:
                file.stamp = stamp  # it may still be written: the next look decides
            elif stamp is not None and (digest := _digest(file.path)) != file.saved:
                self._check(file, digest, now_s)

    def close(self) -> None:
        """End the checks under way."""
        for file in self._files:
            _end(file)
            file.said.close()

    def _check(self, file: _File, digest: bytes, now_s: float) -> None:
        _end(file)
        file.saved, file.whole = digest, False
        file.said.seek(0)
        file.said.truncate()
        file.check = subprocess.Popen(
            edgewater_command(file.kind, "check", file.path),
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=file.said, start_new_session=True,
            preexec_fn=ends_with_us(),  # noqa: PLW1509 - `up` has no threads
        )  # fmt: skip
        file.give_up_at_s = now_s + CHECK_TIMEOUT_S

    def _judge(self, file: _File, now_s: float) -> None:
        assert file.check is not None, "asked for"
        status = file.check.poll()
        if status is None and now_s < file.give_up_at_s:
            return
        _end(file)
        file.whole = status == 0
        if not file.whole:
            file.said.seek(0)
            last = file.said.read().decode("utf-8", "replace").strip().rpartition("\n")[2]
            why = last.partition(_MESSAGE)[2].removesuffix(_ADVICE) or last or "it does not finish loading"
            self._say(f"{file.path} was saved, and cannot be loaded: {why}; the version before goes on")
            return
        others = [other for other in self._files if other.service == file.service]
        if broken := [str(other.path) for other in others if not other.whole]:
            self._say(f"{file.path} was saved, and is loaded when {', '.join(broken)} can be, too")
        elif changed := [other for other in others if other.saved != other.running]:
            for other in changed:
                other.running = other.saved
            self._supervisor.restart(file.service, by_signal=file.kind == "functions")
            self._say(f"{', '.join(str(other.path) for other in changed)} was saved, and is loaded again")
        else:
            self._say(f"{file.path} was saved, and is again as it runs")


def _stamp(path: Path) -> object:
    with contextlib.suppress(OSError):
        found = path.stat()
        return found.st_mtime_ns, found.st_size, found.st_ino
    return None


def _digest(path: Path) -> bytes:
    with contextlib.suppress(OSError):
        return hashlib.sha256(path.read_bytes()).digest()
    return b""


def _end(file: _File) -> None:
    if file.check is not None:
        file.check.kill()
        file.check.wait()
        file.check = None
