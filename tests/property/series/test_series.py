"""Send whole series through each entrance, and compare the rows with what their senders have measured.

The only departures from the truth are the three bounds below.

One sender is missing, because no message can tell it from `slow-meter`: a local time west of UTC that is marked `Z`.
"""

import enum
import random
from collections import defaultdict
from collections.abc import Collection

import pytest

from edge_agent.functions.api import child
from edge_agent.functions.rows.function_collector import FunctionCollector
from edgewater.protocol.streams import READINGS
from edgewater.system.clock import ManualClock
from tests.support.data.kafka_runs import read_rows
from tests.support.seeds import current_seed

from .entrances import HttpSite, KafkaSite, LineProtocolSite, MqttSite, Row, Site
from .senders import RECONNECTION_ROUND, Locale, Sender, create_senders, list_round_times

DELAY_US_MAX = 1_000_000
"""A live sample may get the time of its receipt, which is this much later at most."""
MISDATED_MAX = {"stopped-clock": 3, "last-seen": 3}
"""These look like a backlog until three messages over ten minutes have not caught up. Here they take twelve."""
COPIES_AFTER_KILL_MAX = 2
"""A poller's points are remembered in memory, and saved at an orderly stop. A kill or a takeover stores them again."""

_TEXTS = ("buffer-text", "logger-text", "forecast-text", "slow-meter")
_NUMBERS = ("buffer-seconds", "logger-bulk", "forecast-seconds")
_NO_CLOCKS = ("uptime", "local-marked-z", "stopped-clock", "last-seen")
UNNAMED = ("", (*_TEXTS, *_NUMBERS, *_NO_CLOCKS, "buffer-milliseconds", "buffer-local"))
NAMED = ('time = "ts"', (*_TEXTS, *_NUMBERS, "buffer-local"))
ENTRANCES = {  # The site, the keys of its mapping, and its senders.
    "mqtt": (MqttSite, *UNNAMED),
    "mqtt-named-time": (MqttSite, *NAMED),
    "http": (HttpSite, *UNNAMED),
    "kafka": (KafkaSite, *UNNAMED),
    "kafka-named-time": (KafkaSite, *NAMED),
    "line-protocol": (LineProtocolSite, "", (*_NUMBERS, "poller")),
}
# A function keeps no verdict: its author names the time of a late number, and renames a key that is no clock.
FUNCTION_SENDERS = (*_TEXTS, "logger-bulk", "forecast-seconds", "uptime", "local-marked-z")


class Interruption(enum.Enum):
    RESTART = enum.auto()
    KILL = enum.auto()
    STANDBY = enum.auto()
    REPLAY = enum.auto()


def list_faults(senders: Collection[Sender], rows: list[Row], *, poller_copies_max: int = 1) -> list[str]:
    """Describe each way in which the rows differ from the samples. No two samples of a sender have the same value."""
    times_by_value = defaultdict(list)
    for row in rows:
        times_by_value[row.device, row.value].append(row.time_us)

    faults = []
    for sender in senders:
        assert sender.samples[0].value < 1000 < sender.samples[-1].value
        copies_max = poller_copies_max if sender.device == "poller" else 1
        for number, sample in enumerate(sender.samples):
            times_us = times_by_value.pop((sender.device, sample.value), [])
            errors_us = [time_us - sample.time_s * 1_000_000 for time_us in times_us]
            is_on_time = all(0 <= error_us <= DELAY_US_MAX for error_us in errors_us)
            if not 1 <= len(times_us) <= copies_max:
                faults.append(f"{sender.device}: sample {number} of {sample.value} is stored {len(times_us)} times")
            elif not is_on_time and number >= MISDATED_MAX.get(sender.device, 0):
                faults.append(f"{sender.device}: sample {number} is {errors_us[0] / 1e6:.0f} s off")
    return faults + [f"{device}: nobody has measured {value}" for device, value in times_by_value]


def advance_to_receipt(clock: ManualClock, time_s: int, rng: random.Random) -> None:
    clock.advance(time_s + rng.uniform(0.01, 0.9) - clock.time_us() / 1e6)


def interrupt(site: Site, interruption: Interruption) -> None:
    if interruption in (Interruption.RESTART, Interruption.REPLAY):
        site.stop("first")
    else:
        site.kill("first")

    if interruption is Interruption.STANDBY:
        site.hold_election()
    else:
        site.save_mapping(is_correct=interruption is not Interruption.REPLAY)
        site.start("first")


@pytest.mark.parametrize("interruption", Interruption, ids=lambda interruption: interruption.name.lower())
@pytest.mark.parametrize("entrance", ENTRANCES)
def test_mapped_series_has_the_values_and_times_that_were_measured(tmp_path, entrance, interruption):
    rng = random.Random(f"{current_seed()} {entrance} {interruption.name}")
    site_type, keys, devices = ENTRANCES[entrance]
    times_s = list_round_times(rng)
    all_senders = create_senders(times_s, rng)
    senders = [all_senders[device] for device in devices]
    if interruption is Interruption.REPLAY:  # The points that a poller repeats would be rows and dead letters at once.
        senders = [sender for sender in senders if sender.device != "poller"]

    # Each entrance meets every locale. The interruption comes after the first verdicts, and before the backlog.
    locale = [*Locale][(current_seed() + interruption.value + [*ENTRANCES].index(entrance)) % len(Locale)]
    interrupted_round = rng.randint(max(MISDATED_MAX.values()), RECONNECTION_ROUND)
    clock = ManualClock(times_s[0] * 1_000_000)
    site = site_type(tmp_path, clock, keys, locale)

    with site.run(["first", "second"] if interruption is Interruption.STANDBY else ["first"]):
        for number, time_s in enumerate(times_s):
            advance_to_receipt(clock, time_s, rng)
            site.hold_election()
            if number == interrupted_round:
                interrupt(site, interruption)
            if number == RECONNECTION_ROUND + 1 and interruption is Interruption.REPLAY:
                site.stop("first")
                site.save_mapping(is_correct=True)
                site.start("first")
            site.send([message for sender in senders for message in sender.send(number, time_s)])

    assert bool(site.log.letters) == (interruption is Interruption.REPLAY)
    site.replay_dead_letters("first")
    is_killed = interruption in (Interruption.KILL, Interruption.STANDBY)
    faults = list_faults(senders, site.log.rows, poller_copies_max=COPIES_AFTER_KILL_MAX if is_killed else 1)
    assert not faults, "\n".join(faults)


def test_series_of_a_function_has_the_values_and_times_that_were_measured():
    rng = random.Random(current_seed())
    times_s = list_round_times(rng)
    all_senders = create_senders(times_s, rng)
    senders = [all_senders[device] for device in FUNCTION_SENDERS]
    restarted_round = rng.randint(1, RECONNECTION_ROUND)
    clock = ManualClock(times_s[0] * 1_000_000)
    rows = []

    for number, time_s in enumerate(times_s):
        advance_to_receipt(clock, time_s, rng)
        if number in (0, restarted_round):
            collectors = {sender.device: FunctionCollector("measure", READINGS, 1000) for sender in senders}
        for message in [message for sender in senders for message in sender.send(number, time_s)]:
            dicts = [{"ts": sample.stamp, "co2": sample.value} for sample in message.samples]
            result = dicts[0] if len(dicts) == 1 else [child("probe", fields) for fields in dicts]
            collector = collectors[message.device]
            for batch in [*collector.add(result, clock.time_us()), *collector.flush()]:
                rows += [
                    Row(message.device, row["ts"], row["value"]) for row in read_rows(batch) if row["name"] == "co2"
                ]

    faults = list_faults(senders, rows)
    assert not faults, "\n".join(faults)
