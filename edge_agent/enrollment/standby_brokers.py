"""Keep the brokers of a cluster's further hosts, which an agent that has joined by a line uses as standbys.

The CA names them in each response, so they are learned at enrollment, soon after each start or invitation of a bridge,
and daily. They are kept in the identity folder, in files that earlier releases ignore.

Limits: at most BROKERS_MAX standbys are kept.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from pathlib import Path

from edge_agent.settings import AgentSettings
from edgewater.errors import SettingsError
from edgewater.protocol.mqtt_url import BROKERS_MAX, parse_mqtt_url
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.tls.enrollment_messages import parse_ca_url
from edgewater.tls.identity_files import (
    JOINED,
    RENEWAL,
    STANDBY_BROKERS,
    make_identity_folder,
    remove_file,
    replace_file,
)

log = logging.getLogger("edgewater.agent")


def store_joined_broker(directory: Path, url: str) -> None:
    """Record the broker that the join line names. An empty `url` says that the device did not join by a line."""
    if not (directory / JOINED).exists():
        make_identity_folder(directory)  # The .gitignore of an earlier release lacks this file.
    replace_file(directory / JOINED, f"{url}\n")


def store_standby_brokers(directory: Path, addresses: Sequence[str]) -> None:
    """Replace the stored standbys with `addresses`, each of which is HOST:PORT."""
    if not addresses:
        remove_file(directory / STANDBY_BROKERS)
        return
    make_identity_folder(directory)
    replace_file(directory / STANDBY_BROKERS, "".join(f"{address}\n" for address in addresses[:BROKERS_MAX]))


def _has_joined_by_line(settings: AgentSettings) -> bool:
    """Return True if `mqtt` is what the join line named. The installer writes that into the settings."""
    directory = Path(settings.identity)
    try:
        if (directory / JOINED).exists():
            return (directory / JOINED).read_text("utf-8", "replace").strip() == settings.mqtt

        # Earlier installers kept no record. Their settings have a run folder, and a line's broker is on the CA's host.
        ca_host, _ = parse_ca_url((directory / RENEWAL).read_text("utf-8", "replace").partition("\n")[0])
        broker = parse_mqtt_url(settings.mqtt)
    except (OSError, SettingsError):
        return False  # The certificate is from another CA, or `mqtt` is a list.
    return bool(settings.run_dir) and broker.host == ca_host and str(broker) == settings.mqtt


class StandbyBrokers:
    """Follows the stored standbys of one agent. An agent with its own `mqtt` has none."""

    def __init__(self, settings: AgentSettings) -> None:
        self._own_url = settings.mqtt
        self._path: Path | None = None
        if settings.identity and _has_joined_by_line(settings):
            self._path = Path(settings.identity) / STANDBY_BROKERS
        self._version: FileVersion | None = None
        self.urls: tuple[str, ...] = ()

    @property
    def is_used(self) -> bool:
        """Whether the agent would use standbys, even if it has none yet."""
        return self._path is not None

    def poll(self) -> bool:
        """Read the file again if it has changed, and return True if `urls` has changed."""
        if self._path is None or (version := file_version(self._path)) == self._version:
            return False
        self._version = version

        previous, self.urls = self.urls, self._read_urls(self._path)
        if self.urls != previous:
            log.info("standby brokers: %s", ", ".join(self.urls) or "none")
        return self.urls != previous

    def _read_urls(self, path: Path) -> tuple[str, ...]:
        try:
            addresses = path.read_text("utf-8", "replace").split()
        except FileNotFoundError:
            return ()
        except OSError as error:
            log.warning("cannot read %s: %s; the standby brokers stay as they are", path, error.strerror)
            return self.urls

        urls = []
        for address in addresses[:BROKERS_MAX]:
            try:
                urls.append(str(parse_mqtt_url(f"mqtts://{address}")))
            except SettingsError as error:
                log.warning("%s: %s; the next contact with the CA replaces the file", path, error)
        return tuple(url for url in dict.fromkeys(urls) if url != self._own_url)
