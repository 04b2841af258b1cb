"""`silent` rules with a `reading`, in the real service, on a real lake and with the real presence tracker."""

import math
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any

import pytest

from edgewater.protocol.names import get_gateway
from edgewater_server.alarms.silence import last_values
from edgewater_server.alarms.silence.silent_readings import replay_silent_reading
from tests.property.alarms.world import open_lake
from tests.support.cases import as_extended
from tests.support.fakes.ingest_status import build_ingest_status
from tests.support.fakes.probe_plant import MINUTE, NOTHING, START, Plant


@pytest.fixture
def plant() -> Iterator[Plant]:
    with open_lake() as (folder, lake):
        yield Plant(folder, lake)


def after(seconds: int) -> datetime:
    return START + timedelta(seconds=seconds)


def test_dead_probes_raise_until_a_number_arrives_and_the_replay_agrees(plant: Plant) -> None:
    dead = {"null": None, "nan": math.nan, "error": "E42", "omitted": NOTHING}
    others = {"good": 4.0, "text": "open", "other": NOTHING}
    plant.run(20, dict.fromkeys(dead, 4.0) | others | {"stillborn": None})
    assert plant.run(60, dead | others | {"stillborn": None}) == set()
    assert plant.run(20, dead | others | {"stillborn": None}) == {f"{name}: t silent" for name in (*dead, "stillborn")}

    plant.restart()
    plant.send("null", 4.0, function="import")
    assert len(plant.run(20, dead | others | {"stillborn": None})) == 5
    assert plant.run(20, dict.fromkeys(dead, 4.0) | others | {"stillborn": None}) == {"stillborn: t silent"}

    expected = {(name, after(20), after(140)) for name in dead} | {("stillborn", after(20), None)}
    assert {(row["device"], row["since"], row["until"]) for row in plant.list_alarms()} == expected
    assert len(plant.list_alarms()) == 5
    replayed = replay_silent_reading(plant.lake.snapshot(), plant.service.rules.alarms["probe 0"], lambda _: {}, START)
    assert {(item.device, item.since, item.until) for item in replayed} == expected


def test_column_is_silent_only_for_devices_that_have_had_it(plant: Plant) -> None:
    plant.set_rule('silent = "1m"\nstream = "vibration"\nreading = "rms"')
    plant.run(20, {"null": {"rms": 1.0}, "error": {"rms": 1.0}, "good": {"rms": 1.0}, "other": {}})
    later = {"null": {}, "error": {"rms__text": "E42"}, "good": {"rms": 1.0}, "other": {}}
    assert plant.run(80, later, 40) == {"null: rms silent", "error: rms silent"}


def test_usual_is_the_interval_of_the_reading_and_not_of_its_device(plant: Plant) -> None:
    plant.set_rule('silent = "usual"\nreading = "t"')
    plant.run(300, {"fridge": 4.0}, 100)
    assert plant.run(400, {"fridge": None}, 200) == set()
    assert plant.run(20, {"fridge": None}) == {"fridge: t silent"}


def test_metered_device_has_its_send_interval_in_addition(plant: Plant) -> None:
    plant.run(20, {"tank": 4.0}, interval_s=300)
    assert plant.run(280, {}, 280) == set()
    assert plant.run(20, {"tank": None}, interval_s=300) == set()
    assert plant.run(80, {}, 80) == {"tank: t silent"}


@pytest.mark.parametrize(
    "status",
    [{"partitions": {0: {"offset": 0, "end": 9}}}, {"workers_age_s": math.inf}, *as_extended({"workers_age_s": 200.0})],
    ids=["lagging", "dead", "hanging"],
)
def test_worker_that_is_behind_raises_nothing_and_hides_nothing(plant: Plant, status: dict[str, Any]) -> None:
    plant.run(20, {"good": 4.0, "dead": 4.0})
    plant.status, plant.is_worker_stopped = status, True
    assert plant.run(200, {"good": 4.0, "dead": None}, 100) == set()
    plant.status, plant.is_worker_stopped = {}, False
    assert plant.run(20, {"good": 4.0, "dead": None}) == {"dead: t silent"}


def test_value_that_a_mapping_may_still_hold_is_not_overdue(plant: Plant) -> None:
    plant.status = {"hold_s": 2.0}
    plant.run(20, {"fridge": 4.0})
    assert plant.run(61, {"fridge": NOTHING}, 61) == set()
    assert plant.run(20, {"fridge": NOTHING}) == {"fridge: t silent"}


def test_timeouts_begin_again_after_an_outage_of_the_bridge(plant: Plant) -> None:
    plant.run(20, {"fridge": 4.0})
    plant.status = {"processes": build_ingest_status(0, {}, is_connected=False)["processes"]}
    plant.run(200, {}, 100)
    plant.status = {}
    assert plant.run(80, {"fridge": NOTHING}, 40) == set()
    assert plant.run(40, {"fridge": NOTHING}, 40) == {"fridge: t silent"}
    assert [row["rule"] for row in plant.list_alarms()] == ["Edgewater hears nothing", "probe 0"]


@pytest.mark.parametrize(
    ("names", "subject"), [(("gw~a", "gw~b"), "gw: silent"), (("a", "b"), "Site north: silent as a whole")]
)
def test_dead_gateway_or_site_is_one_alarm_and_its_return_restarts_the_timeouts(
    plant: Plant, names: tuple[str, str], subject: str
) -> None:
    plant.register(**{get_gateway(name) or name: {"site": "north"} for name in names})
    plant.run(20, dict.fromkeys(names, 4.0))
    assert plant.run(200, {}, 100) == {subject}
    plant.register(unrelated={"expected": "no"})
    assert plant.run(20, {}) == {subject}
    assert plant.run(20, dict.fromkeys(names, NOTHING)) == set()
    plant.restart()
    assert plant.run(40, {names[0]: 4.0, names[1]: None}) == set()
    assert plant.run(40, {names[0]: 4.0, names[1]: None}) == {f"{names[1]}: t silent"}
    assert len(plant.list_alarms()) == 2


def test_clean_shutdown_is_no_silence_but_a_run_without_the_value_is(plant: Plant) -> None:
    plant.run(20, {"cron": 4.0, "agent": 4.0}, ended=True)
    assert plant.run(600, {}, 600) == set()
    plant.send("cron", None, ended=True)
    assert plant.run(40, {"agent": NOTHING}) == {"cron: t silent"}
    assert plant.run(20, {"cron": 4.0, "agent": 4.0}, ended=True) == set()


def test_edits_apply_to_the_last_values_and_end_alarms_with_a_reason(plant: Plant) -> None:
    plant.set_rule('silent = "1h"')
    plant.run(20, dict.fromkeys("abc", 4.0))
    plant.run(100, dict.fromkeys("abc", "E42"), 100)
    plant.set_rule(MINUTE)
    assert len(plant.run(20, dict.fromkeys("abc", "E42"))) == 3

    plant.register(a={"expected": "retired"}, b={"expected": "no"})
    assert plant.run(20, {"c": None}) == {"c: t silent"}
    plant.set_rule('silent = "1h"\nreading = "t"')
    assert plant.run(20, {"c": None}) == set()
    reasons = {row["device"]: row["reason"] for row in plant.list_alarms()}
    assert reasons == {"a": "it was retired", "b": "it is not expected any more", "c": "its rule was changed"}


def test_reading_stays_numeric_after_its_numbers_are_out_of_reach(plant: Plant) -> None:
    plant.run(20, {"fridge": 4.0})
    month_s = 31 * 86_400
    assert plant.run(month_s, {"fridge": "E42"}, month_s) == {"fridge: t silent"}
    plant.restart()
    assert plant.run(20, {"fridge": "E42"}) == {"fridge: t silent"}


def test_many_rules_share_one_query_of_the_new_files(plant: Plant, monkeypatch: pytest.MonkeyPatch) -> None:
    plant.set_rule(MINUTE, copies=50)
    plant.run(60, {"fridge": 4.0})
    file_counts = []
    run_query = last_values.stream_query_batches

    def count_files(relations: list[Any], *arguments: Any) -> Any:
        file_counts.append(sum(len(relation.files) for relation in relations))
        return run_query(relations, *arguments)

    monkeypatch.setattr(last_values, "stream_query_batches", count_files)
    plant.run(20, {"fridge": 4.0})
    plant.run(20, {})
    assert file_counts == [1]


def test_text_is_watched_in_a_lake_without_any_number(plant: Plant) -> None:
    plant.run(20, {"door": "open"})
    assert plant.run(80, {"door": NOTHING}, 80) == {"door: t silent"}
    plant.run(20, {"door": "shut"})
    (replayed,) = replay_silent_reading(
        plant.lake.snapshot(), plant.service.rules.alarms["probe 0"], lambda _: {}, START
    )
    assert (replayed.since, replayed.until) == (after(20), after(120))


@pytest.mark.parametrize(
    ("rule", "text"),
    [(MINUTE, "t is silent on 6 devices behind it"), ('silent = "1m"', "6 devices behind it are silent")],
)
def test_dead_bus_is_one_alarm_that_outlasts_a_restart(plant: Plant, rule: str, text: str) -> None:
    meters = {f"gw~{number}": 4.0 for number in range(6)}
    plant.set_rule(rule)
    plant.run(20, meters)
    subjects = {f"gw: {text} (gw~0, gw~1, gw~2, ...)"}
    assert plant.run(70, {"gw": NOTHING}, 10) == subjects
    plant.restart()
    assert plant.run(10, {"gw": NOTHING}, 10) == subjects
    assert plant.run(20, meters) == set()
    assert len(plant.list_alarms()) == 1
