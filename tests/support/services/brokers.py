"""Several Mosquitto brokers behind the interface of one server, for testing agents and bridges that know them all."""

from contextlib import ExitStack
from pathlib import Path
from typing import Self

from tests.support.services.mosquitto import Mosquitto


class Brokers:
    """A group of `count` brokers. The individual brokers are in `members`."""

    def __init__(self, directory: Path, count: int = 3) -> None:
        self.members = [Mosquitto(directory / f"broker-{number}") for number in range(count)]
        self._stack = ExitStack()

    @property
    def url(self) -> str:
        """The URLs of all brokers, in the format of the `mqtt` setting."""
        return ",".join(broker.url for broker in self.members)

    @property
    def pid(self) -> int:
        """The process ID of the first broker."""
        return self.members[0].pid

    def start(self) -> Self:
        """Start all brokers."""
        for broker in self.members:
            broker.start()
        return self

    def kill(self) -> None:
        """Send SIGKILL to all brokers."""
        for broker in self.members:
            broker.kill()

    def stop(self) -> None:
        """Send SIGTERM to all brokers."""
        for broker in self.members:
            broker.stop()

    def __enter__(self) -> Self:
        for broker in self.members:
            self._stack.enter_context(broker)
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()
