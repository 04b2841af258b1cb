"""Choose the function files and built-in functions that the agent runs, and reload the files that change."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from pathlib import Path

from edge_agent.functions.loader import check_syntax
from edge_agent.functions.supervision.supervisor import FunctionSource
from edgewater.errors import EdgewaterError, SettingsError, StopError
from edgewater.system.shared_files.last_good_files import is_under_up, locate, modules_path

BUILTINS = ("host",)

log = logging.getLogger("edgewater.agent")


def resolve_sources(files: Sequence[str], builtins: str, *, accepts_deployments: bool = False) -> list[FunctionSource]:
    """Return the sources to run: the files in order, then the built-in functions. The default is `host`.

    Raise SettingsError for an unknown built-in function, and StopError for a file that is unreadable or does not
    compile. With `accepts_deployments` there is no default. Then, and under `edgewater up`, such a file is a source
    that fails to load.
    """
    names = [name.strip() for name in builtins.split(",") if name.strip()]
    for name in names:
        if name not in BUILTINS:
            raise SettingsError(f"there is no built-in function {name}; known: {', '.join(BUILTINS)}")

    for file in files:
        try:
            check_syntax(Path(file))
        except StopError as error:
            if not (accepts_deployments or is_under_up()):
                raise
            log.warning("%s", error)

    if not (accepts_deployments or files or names):
        names = [BUILTINS[0]]
        log.warning(
            "no function file is given, so the built-in function `host` sends this machine's metrics, five times a "
            "second; give a file, or --accept-deployments"
        )

    file_sources = [FunctionSource(str(Path(file).resolve())) for file in files]
    builtin_sources = [FunctionSource(name, builtin=True) for name in names]
    return file_sources + builtin_sources


class SourceReloader:
    """Calls `reload_source` for the function files that have changed and still compile."""

    def __init__(self, sources: Sequence[FunctionSource], reload_source: Callable[[FunctionSource], None]) -> None:
        self._hashes = {source: _hash_source(source) for source in sources if not source.builtin}
        self._reload_source = reload_source
        self.is_requested = False

    def request(self) -> None:
        """Ask the main loop for a reload. A signal handler may call this."""
        self.is_requested = True

    def reload_changed_files(self) -> None:
        self.is_requested = False
        for source, previous_hash in self._hashes.items():
            try:
                check_syntax(Path(source.path))
                self._hashes[source] = _hash_source(source)
            except (EdgewaterError, OSError) as error:
                log.warning("%s; the previous version keeps running", error)
            if self._hashes[source] != previous_hash:
                self._reload_source(source)


def _hash_source(source: FunctionSource) -> int | None:
    """Return a hash of the file and its copied modules, or None if it cannot be read, which `check_syntax` reports."""
    path = Path(source.path)
    modules = locate(modules_path(path))
    try:
        return hash((locate(path).read_bytes(), modules.read_bytes() if modules.exists() else b""))
    except OSError:
        return None
