"""Choose operations for gateways that send at intervals, and for children that may inherit their site.

A gateway collects its own and its children's readings, and sends them together. Sometimes its link is down, so that
they become an old backlog. The times follow the conventions of `scenarios`.
"""

import random
from collections.abc import Iterator

from . import operations as op
from .operations import CHILDREN, GATEWAYS, Rule

_PASSES = 22
_PASS_S = 70
_INTERVALS_S = {"barn": 5 * _PASS_S, "shed": 3 * _PASS_S}
_SITES = ("north", "north", "south")


def generate_remote_sites(generator: random.Random) -> Iterator[op.Operation]:
    for gateway in GATEWAYS:
        yield op.Register(gateway, "site", "north")
        yield op.SetSendInterval(gateway, _INTERVALS_S[gateway])
    yield op.SetRule(Rule("rise", "rise"))
    yield op.SetRule(Rule("north_rise", "rise", site="north"))
    yield op.SetRule(Rule("table", "table", site="north"))
    yield op.Run()

    values = dict.fromkeys((*GATEWAYS, *CHILDREN), 20)
    collected: dict[str, list[tuple[str, int, int]]] = {gateway: [] for gateway in GATEWAYS}
    for now_s in range(_PASS_S, _PASSES * _PASS_S, _PASS_S):
        yield op.Wait(_PASS_S)
        for device in values:
            if generator.random() < 0.25:
                values[device] = generator.choice((20, 40, 60, 90))
            # A child is often quiet, so that its newest row is old when it arrives.
            if generator.random() < (0.2 if device in CHILDREN else 1):
                collected[device.partition("~")[0]].append((device, values[device], now_s))

        for gateway, readings in collected.items():
            if now_s % _INTERVALS_S[gateway] == 0 and generator.random() < 0.75:
                yield from (op.Send(device, value, now_s - taken_s) for device, value, taken_s in readings)
                readings.clear()
        yield from _generate_changes(generator)
        yield op.Run()


def _generate_changes(generator: random.Random) -> Iterator[op.Operation]:
    if generator.random() < 0.25:
        yield op.Register(generator.choice((*GATEWAYS, CHILDREN[0])), "site", generator.choice(_SITES))
    if generator.random() < 0.1:
        yield op.Send(generator.choice(CHILDREN), 100, is_imported=True)
    if generator.random() < 0.15:
        yield op.Stop(is_killed=generator.random() < 0.5)
