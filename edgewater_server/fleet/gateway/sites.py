"""Look up the site of each device in the device registry. The lake is opened at the first call to a site.

Guarantees: a change in the registry takes effect after _RELOAD_INTERVAL_S. While the lake is unavailable, the last
version that was read stays in use.
"""

import asyncio
import logging
import time
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError, quote_value

if TYPE_CHECKING:
    from lake.commits import Commits

_RELOAD_INTERVAL_S = 1.0

log = logging.getLogger("edgewater.gateway")


class SiteDirectory:
    """A cache of the devices' sites in the lake at `location`."""

    def __init__(self, location: str) -> None:
        self._location = location
        self._lake: Commits | None = None
        self._version: object = None
        self._sites: dict[str, str | None] = {}
        self._site_names: set[str | None] = set()
        self._problem = ""
        self._reload_task: asyncio.Task[None] | None = None
        self._next_reload_s = 0.0

    def get_site(self, device: str) -> str | None:
        """Return the device's site from the cache, without reading the lake."""
        return self._sites.get(device)

    async def check_site(self, site: str) -> str | None:
        """Return an error message if no registered device belongs to `site`, otherwise None."""
        if not self._location:
            return "this gateway has no device registry, so it knows no sites; start it with the setting lake"
        if self._reload_task is None or (self._reload_task.done() and time.monotonic() >= self._next_reload_s):
            self._next_reload_s = time.monotonic() + _RELOAD_INTERVAL_S
            self._reload_task = asyncio.create_task(asyncio.to_thread(self._reload))
        if not self._reload_task.done():
            timeout_s = max(0.0, self._next_reload_s - time.monotonic()) if site in self._site_names else None
            await asyncio.wait([self._reload_task], timeout=timeout_s)
        if site in self._site_names:
            return None
        return (
            self._problem
            or f"no device belongs to site {quote_value(site)}; use: edgewater devices set DEVICE site=SITE"
        )

    def _reload(self) -> None:
        from lake.commits import open_commits
        from lake.devices.registry import get_registry_version, read_registry

        try:
            if self._lake is None:
                self._lake = open_commits(self._location)
            snapshot = self._lake.snapshot()
            if get_registry_version(snapshot) != self._version:
                self._sites = {name: entry.values.get("site") for name, entry in read_registry(snapshot).items()}
                self._site_names = set(self._sites.values())
                self._version = get_registry_version(snapshot)
            self._problem = ""
        except (EdgewaterError, OSError) as error:
            if not self._problem:
                log.warning("the device registry cannot be read: %s", error)
            self._problem = "the device registry cannot be read; see the gateway's log for the reason"
