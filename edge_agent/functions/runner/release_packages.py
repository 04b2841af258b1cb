"""Let a function's process see the packages of its release as if pip had installed them into its environment.

They follow the standard library and precede the agent's packages, and their `.pth` files take effect. If they have
scripts or data files, `sys.prefix` is the folder that holds these. Subprocesses find the packages through PYTHONPATH
and the scripts through PATH. Only the processes of releases with packages import this module.

Limits: AGENT_MODULES stay the agent's own. A subprocess does not run the `import` lines of `.pth` files, and has the
agent's `sys.prefix`.
"""

from __future__ import annotations

import os
import site
import sys
from collections.abc import Sequence
from importlib.machinery import PathFinder

AGENT_MODULES = ("__main__", "edge_agent", "edgewater", "msgspec")
PREFIX_FOLDER = ".prefix"
"""The folder among the packages that has their data files, and their scripts in `bin`."""
PYTHON_VARIABLE = "FUNCTION_PYTHON"
"""Scripts find the interpreter in this environment variable, because its path changes when the agent is upgraded."""


def activate_packages(folders: Sequence[str]) -> None:
    """Make the unpacked wheels in `folders` importable. Call this once, before the function file is loaded."""
    standard_paths = [path for path in sys.path if _is_standard_library(path)]
    agent_paths = [path for path in sys.path if path not in standard_paths]
    sys.path[:] = [*standard_paths, *folders, *agent_paths]
    _forget_hidden_modules(folders)

    for folder in folders:
        _activate_prefix(os.path.join(folder, PREFIX_FOLDER))
        site.addsitedir(folder)

    # `site` has appended the folders that `.pth` files name, but these too must precede the agent's.
    sys.path.sort(key=lambda path: path in agent_paths)
    release_paths = [path for path in sys.path if path not in standard_paths and path not in agent_paths]
    _forget_hidden_modules([path for path in release_paths if path not in folders])
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [*release_paths, os.environ.get("PYTHONPATH")]))


def _is_standard_library(path: str) -> bool:
    return path == os.path.dirname(os.__file__) or path.endswith(("lib-dynload", ".zip"))


def _forget_hidden_modules(folders: Sequence[str]) -> None:
    """Remove the modules that the agent has imported and that `folders` have too, such as `typing_extensions`."""
    loaded = {name.partition(".")[0] for name in sys.modules}
    replaceable = loaded.difference(sys.stdlib_module_names, AGENT_MODULES)
    hidden = {name for name in replaceable if PathFinder.find_spec(name, folders) is not None}
    for name in list(sys.modules):
        if name.partition(".")[0] in hidden:
            del sys.modules[name]


def _activate_prefix(prefix: str) -> None:
    if not os.path.isdir(prefix):
        return
    sys.prefix = sys.exec_prefix = prefix
    sys.modules.pop("sysconfig", None)  # It reads the prefix when it is imported.
    os.environ["PATH"] = os.pathsep.join([os.path.join(prefix, "bin"), *os.get_exec_path()])
    os.environ[PYTHON_VARIABLE] = sys.executable
