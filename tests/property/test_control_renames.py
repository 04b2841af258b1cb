"""Whatever the edits, an actuator that is Off stays Off or paused, and an edit that only renames changes no state."""

import random

from edgewater_server.alarms.controls.target_set import TargetSet
from edgewater_server.alarms.definition.controls import Control

NAMES = "abcd"
RELAYS = [(topic, number) for topic in "xy" for number in "12"]


def apply_settings(targets, relays, device, now_s):
    """Declare a control for each relay, by name. Return the relay and the record of each target, by name."""
    controls = {
        name: Control(name=name, device=device, mqtt=topic, on=f"{number} on", off=f"{number} off", default="off")
        for name, (topic, number) in relays.items()
    }
    targets.set_controls(controls, lambda _: {}, now_s)
    targets.add_devices(["well"])
    return {name: (relay, targets.active[name, "well"].record) for name, relay in relays.items()}


def test_no_series_of_edits_releases_an_off():
    for seed in range(500):
        rng = random.Random(seed)
        targets = TargetSet(lambda *_: None)
        now_s = 1e9
        relays = dict(zip(NAMES, rng.sample(RELAYS, 3), strict=False))
        stopped, record = apply_settings(targets, relays, "well", now_s)["a"]
        record.hand = "off"

        for _ in range(8):
            now_s += rng.choice((1, 7200))
            relays = {name: rng.choice(RELAYS) for name in rng.sample(NAMES, rng.randint(0, 4))}
            for relay, record in apply_settings(targets, relays, rng.choice(("well", "w*")), now_s).values():
                assert relay != stopped or record.hand == "off" or record.pause, seed


def test_renames_alone_keep_every_state():
    rng = random.Random(0)
    targets = TargetSet(lambda *_: None)
    for relay, record in apply_settings(targets, dict(zip(NAMES, RELAYS, strict=True)), "well", 1e9).values():
        record.hand, record.user = rng.choice(("on", "off")), str(relay)

    for _ in range(200):
        if rng.random() < 0.3:
            apply_settings(targets, {}, "well", 1e9)  # The first of two saves.
        relays = dict(zip(rng.sample(NAMES + "ef", 4), RELAYS, strict=True))
        for relay, record in apply_settings(targets, relays, rng.choice(("well", "w*")), 1e9).values():
            assert (record.user, record.pause) == (str(relay), "")
