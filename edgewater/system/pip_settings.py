"""Parse pip's configuration, and translate it for uv, which does not read it."""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Mapping

_UV_VARIABLES_KEPT = ("UV_CACHE_DIR", "UV_HTTP_TIMEOUT", "UV_NATIVE_TLS", "UV_OFFLINE", "UV_SYSTEM_CERTS")
"""uv's other settings could make it choose versions that pip's indexes lack."""
_LIST_VARIABLES = {"index-url": "UV_DEFAULT_INDEX", "extra-index-url": "UV_INDEX", "trusted-host": "UV_INSECURE_HOST"}
_TEXT_VARIABLES = {"cert": "SSL_CERT_FILE", "client-cert": "SSL_CLIENT_CERT", "proxy": "ALL_PROXY"}


def parse_pip_settings(listing: str, command: str) -> dict[str, str]:
    """Return the settings that apply to a command such as `download`, given the output of `pip config list`."""
    settings = {}
    # As in pip, a later section overrides an earlier one, and an empty value is ignored.
    for section in ("global", command, ":env:"):
        for key, literal in re.findall(rf"(?m)^{section}\.([\w-]+)=(.*)$", listing):
            if value := ast.literal_eval(literal):
                settings[key] = value
    return settings


def build_uv_environment(pip_settings: Mapping[str, str]) -> dict[str, str]:
    """Return uv's environment. It carries the indexes, because other users can read a password in an argument."""
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith("UV_") or name in _UV_VARIABLES_KEPT
    }

    for key, value in pip_settings.items():
        if key in _LIST_VARIABLES:
            environment[_LIST_VARIABLES[key]] = " ".join(value.split())
        elif key in _TEXT_VARIABLES:
            environment[_TEXT_VARIABLES[key]] = value
    return environment


def list_uv_options(pip_settings: Mapping[str, str]) -> list[str]:
    """Return the options with which `uv pip` looks for packages where pip does."""
    options = ["--index-strategy=unsafe-best-match"]  # This is how pip chooses among several indexes.
    if pip_settings.get("no-index", "").lower() in ("1", "true", "yes", "on"):
        options.append("--no-index")

    # pip ignores a folder that does not exist, whereas uv fails.
    links = pip_settings.get("find-links", "").split()
    options += [f"--find-links={link}" for link in links if "://" in link or os.path.exists(link)]
    return options
