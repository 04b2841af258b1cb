"""The errors and outages that a simulated device suffers, whichever revision it runs."""

import math
import random
from bisect import bisect_right
from dataclasses import dataclass

HOUR_S = 3600.0
_DAY_S = 24 * HOUR_S
_START_S = -2 * _DAY_S


class Outages:
    """Outages with exponentially distributed gaps and durations. They are drawn as far as they are looked up."""

    def __init__(self, generator: random.Random, gap_s: float, duration_s: float, start_s: float = _START_S) -> None:
        self._generator = generator
        self._means_s = (gap_s, duration_s)
        self._edges_s = [start_s + generator.expovariate(1 / gap_s) if gap_s < math.inf else math.inf]

    def _find(self, time_s: float) -> int:
        edges_s = self._edges_s
        while edges_s[-1] <= time_s:
            edges_s.append(edges_s[-1] + self._generator.expovariate(1 / self._means_s[len(edges_s) % 2]))
        return bisect_right(edges_s, time_s)

    def is_out(self, time_s: float) -> bool:
        return self._find(time_s) % 2 == 1

    def next_change_s(self, time_s: float) -> float:
        return self._edges_s[self._find(time_s)]


@dataclass(frozen=True)
class Conditions:
    """The mean times between outages. Only `flaky_share` of the sensors, and of the links, have any of their own.

    On average a sensor is out for 1 minute, a link for 2, the power for 5, and a site's network for 10.
    """

    error_rate_max: float
    flaky_share: float
    sensor_gap_s: float
    link_gap_s: float
    site_gap_s: float
    power_gap_s: float
    warm_up_windows: float

    def draw_sensor(self, generator: random.Random, start_s: float) -> Outages:
        return Outages(generator, self.sensor_gap_s if generator.random() < self.flaky_share else math.inf, 60, start_s)

    def draw_link(self, generator: random.Random) -> Outages:
        gap_s = self.link_gap_s if generator.random() < self.flaky_share else math.inf
        return Outages(generator, gap_s, 120, -2 * HOUR_S)

    def draw_power(self, generator: random.Random) -> Outages:
        return Outages(generator, self.power_gap_s, 300)

    def draw_site(self, generator: random.Random) -> Outages:
        return Outages(generator, self.site_gap_s, 600)


CALM = Conditions(0.005, 0.2, 6 * HOUR_S, 12 * HOUR_S, 30 * _DAY_S, 30 * _DAY_S, 0.005)
HARSH = Conditions(0.3, 0.5, 600, 1800, _DAY_S, _DAY_S, 0.25)
