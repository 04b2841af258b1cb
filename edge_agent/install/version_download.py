"""Download a version of the agent from the user's own index, for `agent upgrade --to VERSION`.

Edgewater is not on PyPI. A package of that name on a public index is a stranger's, and an upgrade would run it as root.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import urlsplit

from edgewater.errors import SettingsError, StopError
from edgewater.system.pip_settings import parse_pip_settings

from .steps import run_system_command

_PIP = ("/usr/bin/python3", "-I", "-m", "pip")
_PUBLIC_HOST = re.compile(r"(.+\.)?(pypi\.org|pypi\.io|python\.org|piwheels\.org)\.?")
_REMEDY = "use `--to BUNDLE` or `--to WHEEL`"


def download_version(version: str, folder: Path) -> None:
    """Download the wheels of `version` and its dependencies into the empty `folder`.

    Raise SettingsError if pip has no index of the user's own, and StopError if pip fails.
    """
    settings = parse_pip_settings(_run_pip("config", "list"), "download")
    restrictions = _restrict_to_own_index(settings)

    download = ("download", "--only-binary=:all:", "--disable-pip-version-check", "--dest", folder)
    _run_pip(*download, "--no-deps", f"edgewater=={version}", variables=restrictions)
    # The dependencies are public packages, so they may come from any of pip's indexes.
    _run_pip(*download, *folder.glob("*.whl"))


def _restrict_to_own_index(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables with which pip searches only the user's `index-url` and `find-links`."""
    index = settings.get("index-url")
    if index and not _PUBLIC_HOST.fullmatch(urlsplit(index).hostname or ""):
        # pip takes the best match of all indexes. Its extra ones can be replaced, but not switched off.
        return {"PIP_EXTRA_INDEX_URL": index}
    if "find-links" in settings:
        return {"PIP_NO_INDEX": "1"}
    raise SettingsError(
        "Edgewater is not published on PyPI, so a version can come only from an index of your own; "
        f"{_REMEDY}, or set index-url or find-links in pip's configuration (extra-index-url does not count)"
    )


def _run_pip(*arguments: str | Path, variables: Mapping[str, str] | None = None) -> str:
    try:
        return run_system_command(*_PIP, *arguments, variables=variables)
    except StopError as error:
        raise StopError(f"{error}; without pip or a network {_REMEDY}") from None
