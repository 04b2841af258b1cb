"""Reconstruct a running service's settings from its command line, environment and settings file.

The command line overrides the environment, which overrides the file. Values stay unvalidated strings, because the
service may be another version than the doctor.
"""

import re
from collections.abc import Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from urllib.parse import urlsplit

from edgewater.errors import EdgewaterError, redact_url
from edgewater.settings.project import DATA_DIRECTORY, FOLDER_VARIABLE, SETTINGS_FILE, explain_unused
from edgewater.settings.toml_file import TomlFile
from edgewater.system.network.listen_addresses import is_loopback

_COMMANDS = ("agent", "bridge", "kafka", "log", "mapping", "mqtt", "worker")
_PASSWORD = re.compile(r"://[^/@\s:,\"']*:[^/@\s,\"']+@|^\s*sasl_password\s*=|--join[ =]\S+#\S", re.MULTILINE)


def identify_service(arguments: Sequence[str]) -> str:
    """Return the service that a command line runs: "agent" for `edgewater agent run`, "mqtt" for Mosquitto, or ""."""
    if arguments and Path(arguments[0]).name == "mosquitto":
        return "mqtt"
    return next((word for word, following in pairwise(arguments) if word in _COMMANDS and following == "run"), "")


def read_effective_settings(
    command: str, arguments: Sequence[str], environment: Mapping[str, str], folder: Path
) -> dict[str, str]:
    """Return all explicitly set values by name. `config` is the settings file, resolved relative to `folder`."""
    options: dict[str, str] = {}
    for index, word in enumerate(arguments):
        if word.startswith("--"):
            name, equals, value = word[2:].partition("=")
            name = name.replace("-", "_")
            following = arguments[index + 1] if index + 1 < len(arguments) else "--"
            is_switch = following.startswith("--")
            options[name] = value if equals else "true" if is_switch else following
    prefix = f"EDGEWATER_{command.upper()}__"
    values = {name[len(prefix) :].lower(): value for name, value in environment.items() if name.startswith(prefix)}
    if "config" not in options and (project_file := _find_project_file(options, environment, folder)):
        options["config"] = str(project_file)
    if "config" in options:
        options["config"] = str(folder / options["config"])
        values = _read_section(Path(options["config"]), command) | values
    return values | options


def _find_project_file(options: Mapping[str, str], environment: Mapping[str, str], folder: Path) -> Path | None:
    """Return the settings file that a service without `--config` has found, as `find_settings_file()` does there."""
    project_folder = environment.get(FOLDER_VARIABLE, ".")
    directory = folder / options.get("dir", DATA_DIRECTORY)
    if not project_folder or directory.resolve() != (folder / DATA_DIRECTORY).resolve():
        return None

    candidates = (folder / SETTINGS_FILE, folder / project_folder / SETTINGS_FILE)
    return next((file for file in candidates if file.is_file() and not explain_unused(file)), None)


def _read_section(file: Path, section: str) -> dict[str, str]:
    try:
        table = TomlFile.read(file).tables.get(section)
    except EdgewaterError:
        return {}
    return {name: str(value) for name, value in table.items()} if isinstance(table, dict) else {}


def contains_password(text: str) -> bool:
    """Return True if `text` contains a URL with a password or a `--join` token, or sets `sasl_password`."""
    return _PASSWORD.search(text) is not None


def find_unencrypted_remote_urls(urls: str) -> list[str]:
    """Return those of the comma-separated `urls` that reach other machines without TLS, with passwords redacted."""
    unencrypted = []
    for url in filter(None, (entry.strip() for entry in urls.split(","))):
        try:
            parts = urlsplit(url)
        except ValueError:
            continue
        if parts.scheme in ("mqtt", "http") and parts.hostname and not is_loopback(parts.hostname):
            unencrypted.append(redact_url(url))
    return unencrypted
