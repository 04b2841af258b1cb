"""What the agent gives the running function file: `edgewater.config` and `edgewater.state_dir()`.

    from edgewater import config

    limit = config["limit"]

The defaults are the `config` table in the file's header (`edgewater/scripts/header.py`). A deployment, the agent's
setting `function_config` or `FunctionKit(config=...)` overrides them. Values never change while a process runs.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping
from functools import cache, cached_property
from pathlib import Path
from typing import Any

from edgewater.errors import quote_value

STATE_FOLDER = "function-state"
"""The folder beside the spool that has a folder for each function file."""


class MissingConfigError(KeyError):
    """`config` has no value for a key."""

    def __str__(self) -> str:
        return str(self.args[0])  # KeyError would put the whole message in quotes.


class FileConfig:
    """The values for one function file. Its header is parsed on first use, so other files pay nothing for it."""

    def __init__(
        self, path: str = "", source: bytes = b"", overrides: Mapping[str, Any] | None = None, state_dir: str = ""
    ) -> None:
        self.state_dir = state_dir
        self._path = path
        self._source = source if b"///" in source else b""  # A header starts with `# /// script`.
        self._overrides = dict(overrides or {})

    @cached_property
    def values(self) -> dict[str, Any]:
        """The header's defaults with the overrides applied. Raise RejectError if the header is invalid."""
        if not self._source:
            return self._overrides
        from edgewater.scripts.config_kinds import describe_mismatch
        from edgewater.scripts.header import parse_header

        header = parse_header(self._source, self._path)
        if header.warning:
            print(header.warning, file=sys.stderr)
        for key, value in self._overrides.items():
            if mismatch := describe_mismatch(key, value, header.config.get(key)):
                print(f"warning: {os.path.basename(self._path)}: {mismatch}", file=sys.stderr)
        return header.config | self._overrides


class FunctionConfig(Mapping[str, Any]):
    """A read-only mapping with the configuration and the secrets of the file whose code is running.

    Example:
        >>> from edgewater import config
        >>> config.get("limit", 90)
        90
    """

    def __init__(self) -> None:
        self.active: FileConfig | None = None
        """Set by the loader, and by the test kit before each call."""

    @cached_property
    def _script_config(self) -> FileConfig:
        """The defaults of a file that is run as `python boiler.py`."""
        file = getattr(sys.modules.get("__main__"), "__file__", None)
        if file and Path(file).is_file():
            return FileConfig(file, Path(file).read_bytes())
        return FileConfig()

    @property
    def _values(self) -> dict[str, Any]:
        return (self.active or self._script_config).values

    def __getitem__(self, key: str) -> Any:
        if key in self._values:
            return self._values[key]

        if self.active is None and not self._values:
            next_step = 'to read it while a file is imported in a test, pass its path, as FunctionKit("boiler.py")'
        else:
            next_step = (
                "give it a default under `config` in the file's header, or set it: with `edgewater config set` if the "
                "function is deployed, otherwise with `function_config` in the section [agent]"
            )
        keys = ", ".join(sorted(self._values)) or "none"
        raise MissingConfigError(f"config has no key {quote_value(key)} (it has {keys}); {next_step}")

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __repr__(self) -> str:
        return f"<edgewater.config with the keys {sorted(self._values)}>"  # Some values are secrets.


config = FunctionConfig()


@cache
def _create_temporary_state() -> Path:
    import atexit
    import shutil
    import tempfile

    folder = tempfile.mkdtemp(prefix="edgewater-state-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return Path(folder)


def state_dir() -> Path:
    """Return the folder in which this function file keeps its own files, such as an SQLite database.

    The folder belongs to the file's name on this device. It survives restarts, deployments and rollbacks, and has no
    quota. A write is not in one transaction with the function's rows. Without an agent the folder is temporary.

    Raises:
        OSError: The folder cannot be created.

    Example:
        >>> from edgewater import state_dir
        >>> _ = (state_dir() / "total.txt").write_text("42")
        >>> (state_dir() / "total.txt").read_text()
        '42'
    """
    if config.active is None or not config.active.state_dir:
        return _create_temporary_state()

    folder = Path(config.active.state_dir)
    if not os.path.isdir(folder):
        from edgewater.system.files.durable_folders import make_folder

        make_folder(folder)
    return folder
