"""Give an installed function file a working directory like that of a deployed one.

It is writable, which libraries such as lgpio need, and the file's included files can be opened there by their relative
paths. Only the function's process enters it: under a launcher before 0.5, the agent imports from its own directory.
"""

from __future__ import annotations

import contextlib
import os

WORK_VARIABLE = "EDGE_AGENT_WORK_DIR"
"""The installed unit sets this to the folder that has a working directory for each function file."""


def enter_working_folder(path: str) -> None:
    """Change to the working directory of the function file `path`, if this agent is installed as a service."""
    parent = os.environ.get(WORK_VARIABLE, "")
    has_default_directory = os.getcwd() in ("/", os.path.realpath(os.path.expanduser("~")))
    if not (parent and has_default_directory):
        return  # A drop-in may have chosen another one with WorkingDirectory=.

    source_folder, file_name = os.path.split(path)
    stem = file_name.removesuffix(".py")
    folder = os.path.join(parent, stem)
    try:
        os.makedirs(folder, exist_ok=True)
        _remove_broken_links(folder)
        if source_folder.endswith(f"{stem}.d"):
            _link_included_files(source_folder, folder)
        os.chdir(folder)
    except OSError as error:
        # A full disk must not stop the functions that write nothing.
        print(f"warning: {file_name} runs without its working directory: {error}")


def _remove_broken_links(folder: str) -> None:
    for entry in os.scandir(folder):
        if entry.is_symlink() and not os.path.exists(entry.path):
            # Each function of the file has a process that does the same.
            with contextlib.suppress(FileNotFoundError):
                os.unlink(entry.path)


def _link_included_files(source_folder: str, folder: str) -> None:
    for name in os.listdir(source_folder):
        with contextlib.suppress(FileExistsError):
            os.symlink(os.path.join(source_folder, name), os.path.join(folder, name))
