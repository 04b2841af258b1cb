"""Check that each message is delivered or visibly failing, and that an alarm's end goes where its start went."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field

from .network import Message
from .operations import ADDRESSES, RECEIVER_OF, WITNESS, Behavior

_ENDS = ("ended", "taken back")


@dataclass
class _Audience:
    """Who must hear of one alarm, and who has."""

    receivers: tuple[str, ...]
    first: set[str]
    """The addresses of its receivers when it began."""
    staying: set[str]
    """Those of them that have been in the settings ever since."""
    events: list[str] = field(default_factory=list)
    heard: defaultdict[str, list[str]] = field(default_factory=lambda: defaultdict(list))
    reached: set[str] = field(default_factory=set)
    """The addresses that the service knows to have heard of it."""

    def list_missing(self, address: str) -> list[str]:
        """Return the events that an address still has to get."""
        heard = self.heard[address]
        if "@" not in address and address in self.staying:
            return [event for event in self.events if event not in heard]
        # Persons and successors need only the latest news, and none of a mistake that they have not heard of.
        latest = self.events[-1]
        return [] if latest in heard or (latest == "taken back" and not heard) else [latest]


class DeliveryChecker:
    def __init__(self) -> None:
        self.counts = Counter[str]()
        self._addresses: dict[str, tuple[str, ...]] = {}
        self._audiences: dict[int, _Audience] = {}
        self._ids: dict[tuple[int, str], str] = {}
        self._acknowledged: set[tuple[str, Message]] = set()
        self._unrecorded: set[tuple[str, Message]] = set()
        """The acknowledgements since the last pass, which a kill makes the service forget."""
        self._troubles = defaultdict[str, set[object]](set)
        """For each address, the messages that it has refused, and "down" if its last attempt failed or hangs."""
        self._tried: set[str] = set()
        self._owed_before: set[tuple[str, int]] = set()

    def set_addresses(self, addresses: dict[str, tuple[str, ...]]) -> None:
        self._addresses = dict(addresses)
        for audience in self._audiences.values():
            audience.staying &= {address for places in addresses.values() for address in places}

    def list_addresses(self, receivers: tuple[str, ...]) -> set[str]:
        return {address for name in receivers for address in self._addresses[name]}

    def expect(self, message: Message, receivers: tuple[str, ...], addresses: set[str]) -> None:
        """Note an event. If it is the first of its alarm, `addresses` of `receivers` are the ones to be told."""
        staying = addresses & self.list_addresses(receivers)
        audience = self._audiences.setdefault(message.number, _Audience(receivers, addresses, staying))
        if audience.events and audience.events[-1] in _ENDS:
            # A removed address that has heard the end is not owed a later retraction.
            audience.reached = {address for address in audience.reached if audience.list_missing(address)}
        audience.events.append(message.event)

    def record(self, address: str, message: Message, behavior: Behavior) -> None:
        """Note what an address did with a message."""
        self.counts[behavior] += address != WITNESS
        self._tried.add(address)
        assert self._ids.setdefault((message.number, message.event), message.id) == message.id, f"{message}: a new id"
        assert (address, message) not in self._acknowledged, f"{message} is sent to {address} again"
        if behavior == "works":
            self._acknowledged.add((address, message))
            self._unrecorded.add((address, message))
        if address == WITNESS:
            return
        self._troubles[address] -= {"down", message.number}
        if behavior != "works":
            self._troubles[address].add(message.number if behavior == "refuses" else "down")
        audience = self._audiences[message.number]
        is_successor = RECEIVER_OF[address] in {RECEIVER_OF[old] for old in audience.first - audience.staying}
        assert address in audience.first or is_successor, f"{message} is not meant for {address}"
        if behavior in ("works", "loses replies"):
            audience.heard[address].append(message.event)
            self.counts["sent to a removed address"] += address not in self._addresses[RECEIVER_OF[address]]

    def note_commit(self) -> None:
        """Note that the service has stored the outcomes so far."""
        for address, message in self._unrecorded:
            if address != WITNESS:
                self._audiences[message.number].reached.add(address)
        self._unrecorded.clear()

    def note_stop(self) -> None:
        self.counts["unrecorded at a kill"] += len(self._unrecorded)
        self._acknowledged -= self._unrecorded
        self._unrecorded.clear()
        self._owed_before.clear()

    def _list_owed(self) -> set[tuple[str, int]]:
        return {
            (address, number)
            for number, audience in self._audiences.items()
            for address in audience.staying | audience.reached
            if audience.list_missing(address)
        }

    def check_progress(self, problems: str) -> None:
        """Check after a pass that each address that was already waiting has been tried again or is reported."""
        owed = self._list_owed()
        for address, number in sorted(owed & self._owed_before):
            is_troubled = not self._troubles[address].isdisjoint(("down", number))
            is_reported = is_troubled and f"[to.{RECEIVER_OF[address]}]" in problems
            assert address in self._tried or is_reported, f"#{number} is neither sent to {address} nor failing visibly"
            self.counts["visibly failing"] += is_reported
        self._owed_before = owed
        self._tried.clear()

    def check_end(self) -> None:
        """Check the outcome once all alarms have ended and all addresses have worked for a while."""
        assert not self._list_owed(), f"these addresses never got an alarm's message: {sorted(self._list_owed())}"
        for number, audience in self._audiences.items():
            assert audience.events[-1] in _ENDS, f"#{number} never ended"
            for address in audience.staying | audience.reached:
                heard = audience.heard[address]
                assert heard[-1:] in ([], audience.events[-1:]), f"{address} heard #{number} in the order {heard}"
            for receiver in audience.receivers:
                assert not all(map(audience.list_missing, ADDRESSES[receiver])), (
                    f"no address of {receiver} heard of #{number}"
                )
