"""Define `edgewater functions`, which creates function files from a template and checks existing ones.

Guarantees: `new` never overwrites a file. `check` loads the file as a device would, but calls none of its functions.

Limits: a file that takes more than CHECK_TIMEOUT_S to load fails the check.
"""

from __future__ import annotations

import argparse
import keyword
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from textwrap import indent
from typing import TYPE_CHECKING, Any

from edgewater.errors import RejectError, StopError, quote_value
from edgewater.protocol.names import check_function
from edgewater.system.files.durable_files import create_file
from edgewater.text.tables import align_columns

if TYPE_CHECKING:
    from edge_agent.functions.ipc_messages import Loaded

CHECK_TIMEOUT_S = 30.0


def add_commands(parser: argparse.ArgumentParser) -> None:
    """Add `new` and `check`."""
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = "examples:\n  edgewater functions new boiler\n  edgewater functions check boiler.py\n"
    subcommands = parser.add_subparsers(metavar="SUBCOMMAND", required=True)
    new = subcommands.add_parser(
        "new",
        help="create a function file and its test from a template",
        description="Create NAME.py, a commented function file, and test_NAME.py, a passing test for it.",
        epilog="examples:\n  edgewater functions new boiler\n  python -m pytest test_boiler.py\n",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    new.add_argument("name", metavar="NAME", help="the file name, without .py")
    new.add_argument("--dir", type=Path, default=Path(), metavar="DIR", help="folder for both files (default: .)")
    new.set_defaults(run=_create_function_file)
    check = subcommands.add_parser(
        "check",
        help="list the functions in a file, or report why it cannot be loaded",
        description="Load a function file in a separate process, as a device does, and list its functions with "
        "their triggers and streams. No function is called. If loading fails, print the file and line and exit with "
        "status 1.",
        epilog="examples:\n  edgewater functions check boiler.py\n",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    check.add_argument("file", type=Path, metavar="FILE.py", help="the function file")
    check.set_defaults(run=_check_function_file)


def _create_function_file(arguments: argparse.Namespace) -> int:
    from edgewater.scripts import function_template

    name: str = arguments.name
    validate_module_name(name)
    folder: Path = arguments.dir
    if not folder.is_dir():
        raise StopError(f"folder {folder} does not exist; create it, or give another --dir")
    contents = {
        folder / f"{name}.py": function_template.render_function_file(name),
        folder / f"test_{name}.py": function_template.render_test_file(name),
    }
    for path in contents:
        if path.exists():
            raise StopError(f"{path} exists already and is not overwritten; give another name or --dir")
    for path, text in contents.items():
        try:
            create_file(path, text)
        except OSError as error:
            raise StopError(f"{path} cannot be written: {error.strerror}; check the folder") from None
        print(f"wrote {path}")
    print(f"next: python -m pytest {folder / f'test_{name}.py'}; edgewater functions check {folder / f'{name}.py'}")
    return 0


def validate_module_name(name: str) -> str:
    """Return `name` if it is valid for both a module and a function. Raise StopError otherwise."""
    try:
        check_function(name)
    except RejectError as error:
        raise StopError(str(error)) from None
    if not name.isidentifier() or keyword.iskeyword(name):
        raise StopError(f"{quote_value(name)} cannot name a Python module; use letters, digits and '_', as in boiler_2")
    if (
        name in sys.stdlib_module_names
        or name in ("edge_agent", "edgewater", "msgspec", "pytest")
        or name.startswith("test_")
    ):
        raise StopError(f"{quote_value(name)} would shadow another module; use a different name, such as my_{name}")
    return name


def load_declarations(file: Path, config: Mapping[str, Any]) -> Loaded:
    """Load `file` with these values of `edgewater.config`, and call nothing. Raise StopError if it cannot be loaded."""
    from edge_agent.functions.loader import check_syntax

    check_syntax(file)
    load = _load_in_this_process if sys.platform == "win32" else _load_in_subprocess
    return load(file.resolve(), dict(config))


def _check_function_file(arguments: argparse.Namespace) -> int:
    file: Path = arguments.file
    loaded = load_declarations(file, {})
    print(f"{file}, version {loaded.version.hex()}")
    rows = [
        (name, "serves HTTP" if function.http else f"@{function.trigger} -> stream {function.stream}")
        for name, function in loaded.functions.items()
    ]
    print(indent("\n".join(align_columns(rows)), "  "))
    if loaded.warning:
        print(f"warning: {loaded.warning}", file=sys.stderr)
    return 0


def _load_in_this_process(file: Path, config: dict[str, Any]) -> Loaded:
    """Load `file` without a time limit, because Windows has no function processes. Raise StopError if that fails."""
    from edge_agent.functions.ipc_messages import Loaded
    from edge_agent.functions.load_warning import describe_load_effects
    from edge_agent.functions.loader import load_file
    from edge_agent.functions.user_errors import format_user_error, locate_error

    try:
        program = load_file(file, config)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - the user's file may raise anything
        raise StopError(f"{locate_error(error, str(file), str(file))}: {format_user_error(error)}") from None
    warning = describe_load_effects(str(file), len(program.functions))
    return Loaded(file.stem, program.declarations, program.version, warning)


def _load_in_subprocess(file: Path, config: dict[str, Any]) -> Loaded:
    """Load `file` in a function process and return what it declares. Raise StopError if loading fails or times out."""
    import tempfile

    from edge_agent.functions.ipc_messages import (
        FrameReader,
        FunctionFailure,
        Load,
        Loaded,
        decode_from_function,
        encode,
    )
    from edge_agent.functions.starting.process_start import start_process
    from edge_agent.functions.supervision.exit_causes import describe_exit_status

    process, connection = start_process()
    reader = FrameReader()
    state = tempfile.TemporaryDirectory(prefix="edgewater-state-", ignore_cleanup_errors=True)
    try:
        connection.setblocking(True)
        connection.sendall(encode(Load(False, str(file), "", 1, 0.0, check=True, config=config, state_dir=state.name)))
        deadline_s = time.monotonic() + CHECK_TIMEOUT_S
        while (remaining_s := deadline_s - time.monotonic()) > 0:
            connection.settimeout(remaining_s)
            try:
                data = connection.recv(1 << 16)
            except TimeoutError:
                break
            for frame in reader.feed(data):
                message = decode_from_function(frame)
                if isinstance(message, Loaded):
                    return message
                if isinstance(message, FunctionFailure):
                    raise StopError(f"{message.place}: {message.text}" if message.place else message.text)
            if not data:
                raise StopError(f"{file} cannot load: {describe_exit_status(process.wait(5))}")
    finally:
        connection.close()
        process.kill()
        process.wait()
        state.cleanup()
    raise StopError(
        f"{file} takes more than {CHECK_TIMEOUT_S:g} s to load; move slow work from module level into the functions"
    )
