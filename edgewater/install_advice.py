"""Word the advice on installing Edgewater's extras and other packages.

Edgewater is not on PyPI, so anybody could publish a package under its name. No advice may let pip look that name up.
`uv tool install` and pipx give Edgewater an environment of its own, which the user's `pip` does not reach.

Every command imports this module, so it imports what only those two installers need when it meets them.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

SERVER_PYTHON = (3, 14)
"""The oldest Python for the server's packages. The extras `lake` and `ca` in pyproject.toml refuse older ones."""
SERVER_PYTHON_TEXT = "Python {}.{} or newer".format(*SERVER_PYTHON)
_DEVICE_EXTRAS = ("http", "import", "telemetry")
_UV_RECEIPT = "uv-receipt.toml"
_PIPX_METADATA = "pipx_metadata.json"
_IN_CLONE = " in your clone of Edgewater"


def advise_install(extra: str) -> str:
    """Return the instruction for installing the packages of `extra`, for the end of a message."""
    if sys.version_info < SERVER_PYTHON and extra not in _DEVICE_EXTRAS:
        return f"pip install '.[{extra}]'{_IN_CLONE}, with {SERVER_PYTHON_TEXT}"

    extras = [extra]
    if _environment_has(_UV_RECEIPT):
        if command := _extend_uv_tool(extras=extras):
            return command
        installer = _format_uv_pip()
    elif _environment_has(_PIPX_METADATA):
        extras = sorted({extra, *_read_pipx_extras()})
        installer = f"pipx runpip {os.path.basename(sys.prefix)} install"
    else:
        return f"pip install '.[{extra}]'{_IN_CLONE}"

    if source := _format_source(extras):
        return f"{installer} {source}"
    clone = _quote(f".[{','.join(extras)}]")
    return f"{installer} {clone}{_IN_CLONE}"


def advise_install_package(package: str) -> str:
    """Return the command that installs a package from PyPI beside Edgewater."""
    if _environment_has(_UV_RECEIPT):
        return _extend_uv_tool(packages=[package]) or f"{_format_uv_pip()} {package}"
    if _environment_has(_PIPX_METADATA):
        return f"pipx inject {os.path.basename(sys.prefix)} {package}"
    return f"pip install {package}"


def _environment_has(name: str) -> bool:
    return os.path.isfile(os.path.join(sys.prefix, name))


def _quote(word: str) -> str:
    import shlex

    return f'"{word}"' if sys.platform == "win32" else shlex.quote(word)


def _format_uv_pip() -> str:
    return f"uv pip install --python {_quote(sys.executable)}"


def _read_pipx_extras() -> list[str]:
    """Return the extras that pipx has recorded. `pipx reinstall` restores only those of the latest command."""
    import json
    import re

    try:
        with open(os.path.join(sys.prefix, _PIPX_METADATA), "rb") as file:
            requirement = json.load(file)["main_package"]["package_or_url"]
    except (OSError, ValueError, KeyError):
        return []

    match = re.search(r"\[([\w, -]+)\](?: *@|$)", requirement or "")
    return match[1].replace(",", " ").split() if match else []


def _format_source(extras: Sequence[str]) -> str | None:
    """Return the arguments that name the folder, wheel or repository that we came from, if it is recorded (PEP 610)."""
    import json
    from importlib import metadata

    try:
        origin = json.loads(metadata.distribution("edgewater").read_text("direct_url.json") or "{}")
        url = origin["url"]
    except (metadata.PackageNotFoundError, ValueError, KeyError):
        return None

    if repository := origin.get("vcs_info"):
        url = f"{repository['vcs']}+{url}"
        if revision := repository.get("requested_revision"):
            url += f"@{revision}"
    if subdirectory := origin.get("subdirectory"):
        url += f"#subdirectory={subdirectory}"

    name = f"edgewater[{','.join(extras)}]" if extras else "edgewater"
    option = "--editable " if origin.get("dir_info", {}).get("editable") else ""
    return option + _quote(f"{name} @ {url}")


def _extend_uv_tool(*, extras: Sequence[str] = (), packages: Sequence[str] = ()) -> str | None:
    """Return the user's `uv tool install` with these additions, or None if we cannot repeat it faithfully.

    That command removes whatever it does not name, but unlike `uv pip install` it is remembered for upgrades.
    """
    import tomllib

    try:
        with open(os.path.join(sys.prefix, _UV_RECEIPT), "rb") as file:
            receipt = tomllib.load(file)["tool"]
        tool, *companions = receipt["requirements"]
    except (OSError, ValueError, KeyError):
        return None

    # A package from a folder or a private index must not be looked up on PyPI by its name.
    has_options = not receipt.keys() <= {"requirements", "entrypoints", "python"}
    are_plain = all(companion.keys() <= {"name", "specifier"} for companion in companions)
    source = _format_source(sorted({*tool.get("extras", ()), *extras}))
    if tool["name"] != "edgewater" or has_options or not are_plain or source is None:
        return None

    words = ["uv tool install", source]
    if "python" in receipt:
        words += ["--python", _quote(receipt["python"])]
    installed = [companion["name"] + companion.get("specifier", "") for companion in companions]
    for requirement in (*installed, *packages):
        words += ["--with", _quote(requirement)]
    return " ".join(words)
