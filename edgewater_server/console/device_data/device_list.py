"""Serve the console's list of devices, which is that of `edgewater devices` and every device that a problem names.

The console's pages poll for it, so the list is cached. Searches run here, and only the first matches go to the browser.
A device's `register` key holds its values from the device registry.

Limits: the list expires after CACHE_TTL_S plus ten times the time that it took to build, but after CACHE_TTL_MAX_S at
the latest. An expired list is still served if its rebuild takes over REBUILD_WAIT_S, unless it expired more than
STALE_MAX_S ago. A search returns at most READINGS_MAX names of each device, first those that match it.
"""

import re
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple, NotRequired, TypedDict

from edgewater.errors import EdgewaterError, RejectError, quote_value
from edgewater.protocol.names import decode_device_name
from edgewater_server.console.device_list import ListedDevice, device_list
from edgewater_server.status.device_stats import collect_all_devices
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_types import DeviceStats, ProblemEntry
from lake.devices.selector import Selector, parse_selector

CACHE_TTL_S = 5.0
CACHE_TTL_MAX_S = 30.0
REBUILD_WAIT_S = 0.5
STALE_MAX_S = 60.0
ROWS_MAX = 1000
READINGS_MAX = 1000
SORT_ORDERS = ("name", "site", "id")
_NUMBER = re.compile(r"[0-9]+")
_SELECTOR_SIGN = re.compile(r"[=*?,\[]")


class _CachedDeviceList(NamedTuple):
    """One version of the device list.

    Attributes:
        devices: The devices by name.
        stats: What bridges and mappings know about each device.
        named_problems: The text of a service's problem for each device that one names.
        texts: The case-folded text in which a search looks, for each device in the same order.
        since: The Unix time from which the devices' rows were counted, or None if all rows were.
        read_at_s: The monotonic time at which its data was read.
        until_s: The monotonic time at which this version expires.
    """

    devices: dict[str, ListedDevice]
    stats: dict[str, DeviceStats]
    named_problems: dict[str, str]
    texts: list[str]
    since: float | None
    read_at_s: float
    until_s: float


class DeviceSearchResult(TypedDict):
    """The first matching devices, the `count` of all that match, their number in each state, and the list's age."""

    devices: list[ListedDevice]
    count: int
    states: dict[str, int]
    since: float | None
    age_s: float
    selector_problem: NotRequired[str]
    """Why nothing matches a text that looks like a selector."""


class DeviceListCache:
    """The cached device list of the stack in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._cached: _CachedDeviceList | None = None
        self._lock = threading.Lock()

    def list_devices(self) -> list[ListedDevice]:
        """Return all devices, in the format of `edgewater devices --json`. Raise StopError if there is no stack."""
        return [*self._get_list().devices.values()]

    def list_visible(self, visible: frozenset[str]) -> list[ListedDevice]:
        """Return the devices of a limited viewer."""
        return _match_devices(self._get_list(), [], None, visible)

    def _get_list(self) -> _CachedDeviceList:
        cached = self._cached
        now_s = time.monotonic()
        if cached is None or now_s >= cached.until_s + STALE_MAX_S:
            return self._refresh()
        if now_s >= cached.until_s and not self._lock.locked():
            rebuild = threading.Thread(target=self._refresh_in_background, name="console-devices", daemon=True)
            rebuild.start()
            rebuild.join(REBUILD_WAIT_S)
        return self._cached or cached

    def _refresh_in_background(self) -> None:
        try:
            self._refresh()
        except EdgewaterError, OSError:
            self._cached = None  # The next request rebuilds the list and gets the error.

    def _refresh(self) -> _CachedDeviceList:
        """Rebuild the list, unless another thread has just done so, and return it."""
        with self._lock:
            cached = self._cached
            started_s = time.monotonic()
            if cached is None or started_s >= cached.until_s:
                observation = observe_stack(self._directory)
                stats = collect_all_devices(observation)
                named_problems = _index_problems(build_status_report(observation, None)["problem_details"])
                devices, since = device_list(self._directory, live_devices=stats, named_problems=named_problems)
                for device in devices:
                    if decoded_name := decode_device_name(device["device"]):
                        device["decoded_name"] = decoded_name
                texts = [_build_search_text(device) for device in devices]
                ended_s = time.monotonic()
                cached = self._cached = _CachedDeviceList(
                    {device["device"]: device for device in devices},
                    stats,
                    named_problems,
                    texts,
                    None if since is None else since.timestamp(),
                    started_s,
                    ended_s + min(CACHE_TTL_S + 10 * (ended_s - started_s), CACHE_TTL_MAX_S),
                )
            return cached

    def search(
        self, text: str, state: str, rows: int, sort: str = "", visible: frozenset[str] | None = None
    ) -> DeviceSearchResult:
        """Return the first matching devices, and the number of matches in each state.

        A device matches if every word of `text` occurs in its name, readings, controls or registry values, or if `text`
        is a selector that chooses it. `state` is "trouble" (which includes silent devices), "silent", or "" for all.
        `rows` is the maximum number of devices to return, and is capped at ROWS_MAX. `sort` is one of SORT_ORDERS, or
        "" for the most relevant first. With `visible`, no other device is returned or counted.
        """
        if sort and sort not in SORT_ORDERS:
            raise RejectError(f"sort={quote_value(sort)} is not one of {', '.join(SORT_ORDERS)}")

        cached = self._get_list()
        words = text.casefold().split()
        selector, selector_problem = _parse_search(text)
        matches = _match_devices(cached, words, selector, visible)
        if sort:
            matches.sort(key=lambda device: _make_sort_key(device, sort))

        states = {
            "": matches,
            "trouble": [device for device in matches if device["silent"] or device["trouble"]],
            "silent": [device for device in matches if device["silent"]],
        }
        selected = states.get(state, matches)
        result: DeviceSearchResult = {
            "devices": [_limit_readings(device, words) for device in selected[: max(0, min(rows, ROWS_MAX))]],
            "count": len(selected),
            "states": {name: len(members) for name, members in states.items()},
            "since": cached.since,
            "age_s": time.monotonic() - cached.read_at_s,
        }
        if selector_problem and not matches:
            result["selector_problem"] = selector_problem
        return result

    def invalidate(self) -> None:
        """Discard the cached list, for example after the registry has changed."""
        with self._lock:
            self._cached = None

    def get_stats(self, name: str) -> DeviceStats | None:
        return self._get_list().stats.get(name)

    def get_device(self, name: str, visible: frozenset[str] | None = None) -> ListedDevice | None:
        """Return a device, or None if it is unknown or not among a limited viewer's `visible` ones."""
        return _get_visible_device(self._get_list(), name, visible)


def _index_problems(problems: Sequence[ProblemEntry]) -> dict[str, str]:
    """Return the first problem that names each device. Those of the kind "device" follow from its own state."""
    texts: dict[str, str] = {}
    for problem in problems:
        if problem["device"] and problem["kind"] != "device":
            texts.setdefault(problem["device"], problem["text"])
    return texts


def _parse_search(text: str) -> tuple[Selector | None, str | None]:
    """Return the selector that a search is, or else why it is none although it looks like one."""
    if not _SELECTOR_SIGN.search(text):
        return None, None
    try:
        return parse_selector(text), None
    except RejectError as error:
        return None, str(error)


def _get_visible_device(cached: _CachedDeviceList, name: str, visible: frozenset[str] | None) -> ListedDevice | None:
    device = cached.devices.get(name)
    if device is None or visible is None:
        return device
    if name not in visible:
        return None

    # The text of an error is like a log: that of a gateway can name any of its children.
    stats = cached.stats.get(name)
    if stats is not None and stats["problem"]:
        device = device.copy()
        device["trouble"] = device["trouble"].replace(stats["problem"], "reports a problem", 1)
        if device.get("trouble_cause") == "function":
            del device["trouble_cause"]

    # A service's problem can name addresses and topics.
    if named_problem := cached.named_problems.get(name):
        device = device.copy()
        device["trouble"] = device["trouble"].replace(named_problem, "has a problem", 1)
    return device


def _build_search_text(device: ListedDevice) -> str:
    names = [device["device"], device.get("decoded_name", ""), *device["readings"], *device.get("controls", ())]
    return " ".join([*names, *device.get("register", {}).values()]).casefold()


def _match_devices(
    cached: _CachedDeviceList, words: list[str], selector: Selector | None, visible: frozenset[str] | None
) -> list[ListedDevice]:
    matches = []
    for (name, listed), search_text in zip(cached.devices.items(), cached.texts, strict=True):
        is_selected = selector is not None and selector.matches(name, listed.get("register", {}))
        is_match = is_selected or all(word in search_text for word in words)
        if is_match and (device := _get_visible_device(cached, name, visible)):
            matches.append(device)
    return matches


def _make_sort_key(device: ListedDevice, sort: str) -> tuple[bool, str, str, str]:
    values = {} if sort == "id" else device.get("register", {})
    site = values.get("site", "") if sort == "site" else ""
    decoded_name = None if sort == "id" else device.get("decoded_name")
    name = values.get("name") or decoded_name or device["device"]
    return not site, _pad_numbers(site), _pad_numbers(name), device["device"]


def _pad_numbers(text: str) -> str:
    """Return a text by which "pump 2" sorts before "Pump 10"."""
    return _NUMBER.sub(lambda number: number[0].zfill(20), text.casefold())


def _limit_readings(device: ListedDevice, words: list[str]) -> ListedDevice:
    readings = device["readings"]
    if len(readings) <= READINGS_MAX:
        return device

    name_words = [word for word in words if word not in device["device"].casefold()]
    if name_words:
        readings = sorted(readings, key=lambda name: not all(word in name.casefold() for word in name_words))
    return device | {"readings": readings[:READINGS_MAX], "more_readings": len(readings) - READINGS_MAX}
