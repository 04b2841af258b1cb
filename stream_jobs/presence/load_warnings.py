"""The devices' warnings about their function files. A whole fleet may have the same one, which is shown once."""

import json
from collections.abc import Container

from edgewater.status.notices import Notice, make_load_notice

_NOTICE_BYTES_MAX = 4 * 1024
"""The share of the status file for these notices, which is enough for about twelve."""


class LoadWarnings:
    """Groups the devices by the warning in their latest health report."""

    def __init__(self) -> None:
        self._devices: dict[str, set[str]] = {}

    def add(self, device: str, warning: str) -> None:
        self._devices.setdefault(warning, set()).add(device)

    def remove(self, device: str, warning: str) -> None:
        self._devices[warning].remove(device)
        if not self._devices[warning]:
            del self._devices[warning]

    def list_notices(self, silent: Container[str]) -> list[Notice]:
        """Return each warning with the name of one device that has it and is not silent."""
        notices = []
        total_bytes = 0
        for warning in sorted(self._devices):
            device = next((name for name in self._devices[warning] if name not in silent), None)
            if device is None:
                continue

            notice = make_load_notice(device, warning)
            total_bytes += len(json.dumps(notice))
            if total_bytes > _NOTICE_BYTES_MAX:
                break
            notices.append(notice)
        return notices
