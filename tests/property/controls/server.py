"""What the model needs of a server, and the clock of its hosts."""

from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Protocol

from edgewater_server.alarms.controls.tables import ControlRequest
from edgewater_server.alarms.controls.views import ControlView

from .plant import Reading, Transport
from .scenarios import Settings

START = datetime(2026, 3, 2, 8, tzinfo=UTC)


class Killed(BaseException):
    """Ends a service at once, as `kill -9` does."""


class HostClock:
    """All hosts agree on the wall time, but each process has a monotonic clock with an origin of its own."""

    def __init__(self, read_true_s: Callable[[], float], read_wall_s: Callable[[], float]) -> None:
        self._read_true_s = read_true_s
        self._read_wall_s = read_wall_s
        self._origin_s = read_true_s()

    def time_us(self) -> int:
        return round(self._read_wall_s() * 1e6)

    def monotonic_s(self) -> float:
        return self._read_true_s() - self._origin_s

    def is_synchronized(self) -> bool:
        return True


class Service(Protocol):
    def run_once(self) -> None: ...

    def close(self) -> None: ...


class Server(Protocol):
    """A lake, its settings file, and the alarm services on them."""

    before_commit: Callable[[], None]

    def start(self, clock: HostClock, transport: Transport) -> Service: ...

    def cut_off(self, service: Service) -> None:
        """Let `service` see no later change of the lake, if this server can simulate that."""

    def write_settings(self, settings: Settings) -> None: ...

    def write_readings(self, readings: Sequence[Reading], now_s: float, now: datetime) -> None: ...

    def set_retired(self, device: str, now: datetime, *, is_retired: bool) -> None: ...

    def close_alarms(self, now: datetime) -> None: ...

    def write_request(self, request: ControlRequest) -> None: ...

    def is_accepted(self, request: ControlRequest) -> bool | None:
        """Return None if the request has no verdict."""

    def read_pages(self) -> Mapping[str, ControlView]:
        """Return what the console shows, by the name of the control."""

    def back_up(self) -> None: ...

    def restore(self) -> None: ...
