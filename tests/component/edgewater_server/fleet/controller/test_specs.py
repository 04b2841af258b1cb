"""Targets, and the precedence of code, values and secrets."""

import functools
import random

import pytest

from edgewater.errors import RejectError
from edgewater.protocol.releases import describe_blob
from edgewater_server.fleet.controller.specs import Spec, SpecIndex, ValueRule
from lake.devices.selector import ALL, parse_selector

A, B = describe_blob(b"a"), describe_blob(b"b")
NORTH_PI = {"site": "north", "label.kind": "pi4"}


@pytest.mark.parametrize(
    ("text", "canonical"),
    [
        (" all ", "all"),
        ("pump-8, pump-7,pump-8", "pump-7,pump-8"),
        ("site=north label.kind=pi4", "label.kind=pi4 site=north"),
        ('site="North Hall"', "site='North Hall'"),
    ],
)
def test_targets_have_one_canonical_form(text, canonical):
    assert str(parse_selector(text)) == canonical
    assert parse_selector(canonical) == parse_selector(text)


@pytest.mark.parametrize(
    "text",
    ["", " , ", "all,pump-7", "site=", "site=a,owner=b", "site=a pump-7", "sit=a", "a/b", "site='a"],
)
def test_invalid_targets_are_rejected_and_never_mean_all(text):
    with pytest.raises(RejectError):
        parse_selector(text)


def test_newest_matching_deploy_wins_whatever_rules_were_dropped(seed):
    generator = random.Random(seed)
    devices = {"a": NORTH_PI, "b": {"site": "north"}, "c": {"label.kind": "pi4"}, "d": {}}
    texts = ["all", "a", "b", "a,c", "b,c,d", "site=north", "label.kind=pi4", "site=north label.kind=pi4"]
    spec, expected = Spec(), dict.fromkeys(devices)
    for revision in range(1, 300):
        to, release = parse_selector(generator.choice(texts)), generator.choice([A, B, None])
        spec = spec.with_release(to, release, revision)
        expected |= {name: release for name, values in devices.items() if to.matches(name, values)}
        contents = {name: SpecIndex(spec).resolve(name, values) for name, values in devices.items()}
        assert {name: content and content.release for name, content in contents.items()} == expected
        assert len(spec.code) <= len(texts)


def test_value_of_a_device_beats_the_newest_group_which_beats_all():
    spec = Spec().with_release(ALL, A, 1)
    for to in ("pump-7", "site=north", "label.kind=pi4", "all"):
        spec = spec.with_values(parse_selector(to), {"from": to}, 2, secret=False)

    def resolve(device, values):
        return SpecIndex(spec).resolve(device, values).config["from"]

    assert resolve("pump-7", NORTH_PI) == "pump-7"
    assert resolve("pump-8", NORTH_PI) == "label.kind=pi4"
    assert resolve("pump-8", {"site": "north"}) == "site=north"
    assert resolve("pump-8", {}) == "all"
    spec = spec.with_values(parse_selector("site=north"), {"from": "again"}, 2, secret=False)
    assert resolve("pump-8", NORTH_PI) == "again"


def test_secret_and_value_compete_for_one_key():
    spec = Spec().with_release(ALL, A, 1).with_values(ALL, {"key": "none"}, 2, secret=False)
    index = SpecIndex(spec.with_values(parse_selector("pump-7"), {"key": "s"}, 2, secret=True))
    assert index.resolve("pump-7", {})[1:] == ({}, {"key": "s"})
    assert index.resolve("pump-8", {})[1:] == ({"key": "none"}, {})


def test_unset_removes_one_device_of_a_list_and_names_the_targets_of_a_missing_value():
    spec = Spec().with_values(parse_selector("a,b"), {"limit": 1}, 2, secret=False)
    assert [str(rule.to) for rule in spec.merge(spec.create_unset_edit(parse_selector("a"), ["limit"], 3)).values] == [
        "b"
    ]
    with pytest.raises(RejectError, match="'limit' is not set for all; it is set for a; b"):
        spec.create_unset_edit(ALL, ["limit"], 3)


def test_rollback_restores_secrets_only_if_they_were_the_change():
    old = Spec().with_release(ALL, A, 1).with_values(ALL, {"key": "old"}, 2, secret=True)
    rotated = old.with_values(ALL, {"key": "new"}, 2, secret=True)
    changed = rotated.with_release(ALL, B, 3).with_values(ALL, {"limit": 1}, 2, secret=False)
    assert SpecIndex(rotated.restored_from(old, 4)).resolve("a", {}) == (A, {}, {"key": "old"})
    assert SpecIndex(changed.restored_from(old, 4)).resolve("a", {}) == (A, {}, {"key": "new"})


def test_edits_give_the_same_spec_in_any_order_and_a_difference_gives_it_back(seed):
    generator = random.Random(seed)
    targets = [parse_selector(text) for text in ("all", "a", "a,b", "site=north")]
    for _ in range(200):
        edits = []
        for revision in range(1, 7):
            to, key = generator.choice(targets), generator.choice("xy")
            kinds = [
                Spec().with_release(to, generator.choice([A, B, None]), revision),
                Spec().with_values(to, {key: revision}, revision, secret=False),
                Spec(unset=(ValueRule(generator.choice(targets[:2]), key, None, origin=revision),)),
            ]
            edits.append(generator.choice(kinds))
        in_order = functools.reduce(Spec.merge, edits)
        assert functools.reduce(Spec.merge, generator.sample(edits, len(edits))) == in_order
        earlier = functools.reduce(Spec.merge, edits[:3])
        derived = SpecIndex(earlier.merge(in_order.subtract(earlier, 7)))
        for device in "abc":
            assert derived.resolve(device, NORTH_PI) == SpecIndex(in_order).resolve(device, NORTH_PI)
