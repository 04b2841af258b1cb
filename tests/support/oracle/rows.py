"""Generate rows for `readings`, `readings_text` and `plant`, a user's table with a column of every type.

Numbers are multiples of 0.25, so their sums are exact in any order."""

import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

START_US = 1_767_225_600_000_000
"""2026-01-01 UTC."""
HOUR_US = 3_600_000_000
NON_FINITE = (math.nan, math.nan, math.inf, -math.inf)
LONG_TEXTS = ("a" * 300, "z" * 300, "é" * 257, "m" * 5000, "\U0010ffff" * 1100)
"""Longer than the bounds in the Delta log may be (256 characters), and than those of Parquet (4096 bytes)."""

_TIMESTAMP = pa.timestamp("us", tz="UTC")
_DEVICES = ("boiler", "hub", "meter", "pump-1", "pump-2", "Zähler")
_NAMES = ("energy", "flow", "level", "power", "state", "temp")
_TEXT_NAMES = ("mode", "state")
_TEXTS = ("", "closed", "it's", "open", "Über")


@dataclass(frozen=True)
class Traits:
    """The unusual values in a batch. Each column gets its odd values and nulls in about a fifth of the rows."""

    odd_numbers: Sequence[float] = ()
    odd_texts: Sequence[str] = ()
    odd_times_us: Sequence[int] = ()
    """Only `plant` gets these."""
    null_share: float = 0.0
    has_unset_clock: bool = False
    leads_us: Sequence[int] = ()
    """If there are any, each row's time is the batch's arrival plus one of these."""


@dataclass(frozen=True)
class Batch:
    """The rows of one device from a few minutes, by table."""

    readings: pa.Table
    readings_text: pa.Table
    plant: pa.Table


class RowGenerator:
    """Makes batches that differ in device, names, time and range of values, so that their files' bounds differ."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._seq = 0

    @property
    def _received_us(self) -> int:
        return START_US + 5 * HOUR_US + self._seq * 1_000_000

    def batch(
        self,
        traits: Traits = Traits(),
        *,
        count: int = 12,
        device: str | None = None,
        names: Sequence[str] = (),
        start_us: int | None = None,
    ) -> Batch:
        rng = self._rng
        self._seq += 1
        device = device or rng.choice(_DEVICES)
        names = names or rng.sample(_NAMES, 2)
        if start_us is None:
            start_us = START_US + rng.randrange(4) * HOUR_US + rng.choice((0, 0, 28, 58)) * 60_000_000
        # Times repeat, and some are not whole milliseconds, which is the precision of some Delta readers.
        times = [start_us + rng.randrange(12) * 15_000_000 + rng.choice((0, 0, 0, 1500)) for _ in range(count)]
        if traits.leads_us:
            times = [self._received_us + rng.choice(traits.leads_us) for _ in times]
        low = rng.choice((-40, 0, 0, 20, 80))

        def number() -> float:
            return low + rng.randrange(40) / 4

        def text() -> str:
            return rng.choice(_TEXTS)

        numbers = pa.array(self._column(count, number, traits, traits.odd_numbers), pa.float64())
        texts = pa.array(self._column(count, text, traits, traits.odd_texts), pa.string())
        return Batch(
            self._readings(times, device, names, numbers, traits),
            self._readings(times, device, _TEXT_NAMES, texts, traits).slice(0, count // 2),
            self._plant(times, device, number, text, traits),
        )

    def _column(self, count: int, draw: Callable[[], Any], traits: Traits, odd: Sequence[Any] = ()) -> list[Any]:
        rng = self._rng
        values = [rng.choice(odd) if odd and (row == 1 or rng.random() < 0.15) else draw() for row in range(count)]
        return [None if rng.random() < traits.null_share else value for value in values]

    def _readings(
        self, times: list[int], device: str, names: Sequence[str], values: pa.Array, traits: Traits
    ) -> pa.Table:
        rng, count = self._rng, len(times)
        marks = ["boot-1" if traits.has_unset_clock and rng.random() < 0.3 else None for _ in times]
        return pa.table(
            {
                "ts": pa.array(times, _TIMESTAMP),
                "name": [rng.choice(names) for _ in times],
                "value": values,
                "device": [device] * count,
                "epoch": [rng.randrange(1, 3)] * count,
                "seq": [self._seq] * count,
                "row": pa.array(range(count), pa.int32()),
                "function": ["measure"] * count,
                "function_version": ["1"] * count,
                "received_at": pa.array([self._received_us] * count, _TIMESTAMP),
                "trace": pa.nulls(count, pa.string()),
                "unset_clock": pa.array(marks, pa.string()),
            }
        )

    def _plant(
        self, times: list[int], device: str, number: Callable[[], float], text: Callable[[], str], traits: Traits
    ) -> pa.Table:
        rng, count = self._rng, len(times)
        alarm_share = rng.choice((0, 0.5, 1))
        first_day = 20_454 + rng.randrange(10)
        columns: dict[str, tuple[pa.DataType, Callable[[], Any], Sequence[Any]]] = {
            "ts": (_TIMESTAMP, lambda: rng.choice(times), traits.odd_times_us),
            "value": (pa.float64(), number, traits.odd_numbers),
            "ratio": (pa.float32(), number, traits.odd_numbers),
            "pieces": (pa.int32(), lambda: int(number()), ()),
            "alarm": (pa.bool_(), lambda: rng.random() < alarm_share, ()),
            "day": (pa.date32(), lambda: first_day + rng.randrange(3), ()),
            "state": (pa.string(), text, traits.odd_texts),
            "payload": (pa.binary(), lambda: text().encode(), ()),
        }
        return pa.table(
            {
                "id": [self._seq * 1_000_000 + row for row in range(count)],
                "device": [device] * count,
                **{
                    name: pa.array(self._column(count, draw, traits, odd), kind)
                    for name, (kind, draw, odd) in columns.items()
                },
            }
        )
