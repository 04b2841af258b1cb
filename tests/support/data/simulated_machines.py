"""Simulate machines minute by minute, and the untidy messages that they send.

The truth is a list of minutes, from which expected results are counted. It is not derived from the messages.
"""

import random
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

import pyarrow as pa

from lake.tables.schema import READINGS, READINGS_TEXT

MINUTE = timedelta(minutes=1)
POWER_KW = {"RUN": 40.0, "SETUP": 7.5, "FAULT": 3.0, "BREAK": 0.0}
_LAST_FAULT_MINUTES = 300

Row = dict[str, Any]


@dataclass(frozen=True)
class Minute:
    """What a machine did in one minute. `state` is None while its sensors are unavailable."""

    start: datetime
    state: str | None
    parts: int
    rejects: int


@dataclass
class Machine:
    device: str
    minutes: list[Minute] = field(default_factory=list)
    rows: list[Row] = field(default_factory=list)


def simulate_machine(device: str, start: datetime, end: datetime, seed: int) -> Machine:
    """Return a machine that sends `state` and `power` on change, and `parts` and `rejects` every half hour.

    It ends with a fault of five hours, in which it sends nothing.
    """
    chance = random.Random(f"{seed} {device}")
    machine = Machine(device)
    for number, state in enumerate(_choose_states((end - start) // MINUTE, chance)):
        parts = chance.choice([1, 2, 2]) if state == "RUN" else 0
        rejects = int(parts > 0 and chance.random() < 0.1)
        machine.minutes.append(Minute(start + number * MINUTE, state, parts, rejects))

    sender = _Sender(machine, chance)
    previous: str | None = ""
    parts = 50_000
    rejects = 900
    for minute in machine.minutes[: 1 - _LAST_FAULT_MINUTES]:
        if minute.state != previous or chance.random() < 0.005:
            if chance.random() < 0.3:  # A state that ends before the clock ticks.
                sender.send_state(minute.start, chance.choice([*POWER_KW, None]))
            sender.send_state(minute.start, minute.state)
        if minute.start.minute % 30 == 0:
            sender.send(minute.start, parts=float(parts), rejects=float(rejects))
        previous = minute.state
        parts += minute.parts
        rejects += minute.rejects
    return machine


def _choose_states(minutes: int, chance: random.Random) -> list[str | None]:
    states: list[str | None] = []
    while len(states) < minutes:
        state = chance.choice(["RUN", "RUN", "RUN", "SETUP", "FAULT", "BREAK", None])
        states += [state] * chance.choice([1, 3, 17, 45, 60, 130, 700])
    return [*states[: minutes - _LAST_FAULT_MINUTES - 1], "RUN", *["FAULT"] * _LAST_FAULT_MINUTES]


class _Sender:
    """Numbers a machine's rows as a spool does, and delays them by up to eight hours."""

    def __init__(self, machine: Machine, chance: random.Random) -> None:
        self._machine = machine
        self._chance = chance
        self._order = {"epoch": 813_000_000_000_000_001, "seq": 1, "row": 0}
        self._online_at = machine.minutes[0].start

    def send_state(self, ts: datetime, state: str | None) -> None:
        if state is None:
            text = self._chance.choice(["unavailable", "unknown", "UNAVAILABLE"])
            self.send(ts, state=text, power=text, parts=text)
        else:
            self.send(ts, state=state, power=POWER_KW[state])

    def send(self, ts: datetime, **values: str | float) -> None:
        chance = self._chance
        if chance.random() < 0.15:  # The agent restarts.
            self._order.update(epoch=self._order["epoch"] + 1, seq=1, row=0)
        elif chance.random() < 0.5:
            self._order.update(seq=self._order["seq"] + 1, row=0)

        if chance.random() < 0.02:  # The link fails.
            self._online_at = ts + timedelta(hours=chance.uniform(1, 8))
        delay = timedelta(hours=chance.uniform(1, 8) if chance.random() < 0.1 else 0)
        message = {"device": self._machine.device, "ts": ts, "received_at": max(ts + delay, self._online_at)}

        for name, value in values.items():
            self._machine.rows.append({**message, **self._order, "name": name, "value": value})
            self._order["row"] += 1


def build_tables(rows: list[Row]) -> dict[str, pa.Table]:
    """Return the rows as the lake's tables, in the order of their arrival."""
    rows = sorted(rows, key=lambda row: row["received_at"])
    numbers = [row for row in rows if isinstance(row["value"], float)]
    texts = [row for row in rows if isinstance(row["value"], str)]
    return {
        "readings": pa.Table.from_pylist(numbers, READINGS),
        "readings_text": pa.Table.from_pylist(texts, READINGS_TEXT),
    }
