"""The receivers' side of the model test: addresses that work, fail, refuse, hang, or lose their replies."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.delivery.delivery_queue import DeliveryAttempt
from edgewater_server.alarms.receivers.notification import SENT, Notification, Outcome

from .operations import Behavior


class Message(NamedTuple):
    id: str
    number: int
    rule: str
    device: str
    event: str
    since: str
    until: str

    def __str__(self) -> str:
        return f"#{self.number} {self.rule}/{self.device} {self.event}"


class Network:
    """Runs the service's delivery attempts. `on_try` gets the address, the messages and the behavior that they met."""

    def __init__(self, on_try: Callable[[str, list[Message], Behavior], None]) -> None:
        self._on_try = on_try
        self._behaviors = defaultdict[str, Behavior](lambda: "works")
        self._hanging: dict[str, DeliveryAttempt] = {}

    def start(self, attempt: DeliveryAttempt) -> None:
        (address,) = attempt.receiver.places
        if self._behaviors[address] == "hangs":
            assert address not in self._hanging, f"{address} has two attempts at once"
            self._hanging[address] = attempt
            self._on_try(address, _describe(attempt.messages), "hangs")
        else:
            attempt.run(self._transport)

    def _transport(self, receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
        (address,) = receiver.places
        behavior = self._behaviors[address]
        # A mail holds all messages. A webhook gets them one by one, so a failure stops at the first.
        is_cut = receiver.kind == "http" and behavior in ("fails", "loses replies")
        self._on_try(address, _describe(messages[:1] if is_cut else messages), behavior)
        if behavior in ("fails", "loses replies"):
            raise ConnectionResetError
        yield from [SENT if behavior == "works" else Outcome("not accepted", is_refusal=True)] * len(messages)

    def set_behavior(self, address: str, behavior: Behavior) -> None:
        """Change what an address does. An attempt that hangs there continues accordingly."""
        self._behaviors[address] = behavior
        if behavior != "hangs" and address in self._hanging:
            self._hanging.pop(address).run(self._transport)

    def repair(self) -> None:
        for address in self._behaviors:
            self.set_behavior(address, "works")

    def disconnect(self) -> None:
        """Forget the attempts of a service that has stopped."""
        self._hanging.clear()


def _describe(messages: Sequence[Notification]) -> list[Message]:
    names = ("alarm", "device", "event", "since", "until")
    return [Message(item.id, int(item.fields["number"]), *(item.fields[name] for name in names)) for item in messages]
