"""Draw values that can each be recognized, and compare what was sent with what a lake holds."""

import itertools
import random
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import lake
from edgewater.limits import STRING_BYTES_MAX

LONG_NAME = "sensor_" + "x" * 140
NAMES = ("co2", "counter", "état", f"{LONG_NAME}_a", f"{LONG_NAME}_b")
"""The long names differ only beyond the limit of 128 bytes."""


@dataclass(frozen=True)
class SentValue:
    """A value of a reading, or, if `table` is set, a cell of the row whose column `n` is `row`."""

    source: str
    device: str
    name: str
    value: Any
    table: str = ""
    row: int = 0

    @property
    def is_too_large(self) -> bool:
        return isinstance(self.value, str) and len(self.value) > STRING_BYTES_MAX

    def __repr__(self) -> str:
        return f"{self.source}: {self.device} {self.name[-12:]}={str(self.value)[:24]}"


class ValueSource:
    """Draws values of changing types. Each contains a number that no other contains."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._numbers = itertools.count(700_000)

    def next_number(self) -> int:
        return next(self._numbers)

    def draw_large_integer(self) -> int:
        """Return an integer that float64 cannot hold exactly."""
        return 10**18 + self.next_number() * 10 + 1

    def draw_value(self, *, may_be_bool: bool = False) -> Any:
        number = self.next_number()
        if self._rng.random() < 0.03:
            return f"trace-{number}-" + "y" * STRING_BYTES_MAX

        choices = [number + 0.25, number + 0.5, number, float(number), f"{number}.75", f"E-{number}"]
        choices.append(self.draw_large_integer())
        if may_be_bool:
            choices += [True, False]
        return self._rng.choice(choices)

    def draw_fields(self, names: tuple[str, ...], *, may_be_bool: bool = False) -> dict[str, Any]:
        chosen = self._rng.sample(names, self._rng.randint(2, len(names)))
        return {
            name: self.draw_large_integer() if name == "counter" else self.draw_value(may_be_bool=may_be_bool)
            for name in chosen
        }


def _normalize(value: Any) -> Any:
    """Return the same object for a number or a boolean and for its text, since a table may hold either."""
    if not isinstance(value, str):
        return value
    if value in ("true", "false"):
        return value == "true"
    for parse in (int, float):
        try:
            return parse(value)
        except ValueError:
            continue
    return value


class LakeContents:
    """The readings, the rows of some tables, and the dead letters of a lake."""

    def __init__(self, folder: Path, tables: set[str]) -> None:
        self._series_by_value = defaultdict(list)
        self._rows = defaultdict(list)
        with lake.open(folder) as opened:
            snapshot = opened.snapshot()

            def read(table: str) -> list[dict[str, Any]]:
                return snapshot.query(f"FROM {table}").arrow().to_pylist() if table in snapshot.tables else []

            for row in read("readings") + read("readings_text"):
                self._series_by_value[_normalize(row["value"])].append((row["device"], row["name"]))
            for table in tables:
                for row in read(table):
                    self._rows[table, row["n"]].append(row)
            self.letters = read("dead_letters")

    def find(self, sent: SentValue) -> set[tuple[str, str]]:
        """Return the device and the name under which the value is stored. Fail if it is there twice."""
        value = _normalize(sent.value)
        if not sent.table:
            places = self._series_by_value[value]
            # Line protocol and Sparkplug keep a string that reads as a number both as that number and as text.
            assert len(places) <= (2 if isinstance(sent.value, str) and value != sent.value else 1), (sent, places)
            return set(places)

        rows = self._rows[sent.table, sent.row]
        assert len(rows) <= 1, f"the row of {sent} is stored {len(rows)} times"
        return {
            (row["device"], sent.name)
            for row in rows
            for column, cell in row.items()
            if column.partition("__")[0] == sent.name and _normalize(cell) == value
        }

    def has_dead_letter(self, sent: SentValue) -> bool:
        """Return True if a dead letter has the value's row, the value, or the start of a long one."""
        text = str(sent.row if sent.table else sent.value)[:24].encode()
        return any(text in (letter["payload"] or b"") for letter in self.letters)
