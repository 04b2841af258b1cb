"""The owner of the old site adds three pumps with a topic for each signal, and follows the model recipe."""

import json
import random
import runpy
from contextlib import chdir
from datetime import UTC, datetime, timedelta
from statistics import fmean
from typing import NamedTuple

import httpx2
import numpy as np
import pytest
from paho.mqtt import publish

from tests.support.old_site.project import PASSWORD, VIEWER, read_guide_file
from tests.support.pages import blocks_of
from tests.support.ports import free_port
from tests.support.processes import ROOT
from tests.support.seeds import current_seed
from tests.support.wait import DEADLINE_S, until

PAGE = "recipes/model.md"
MINUTE = timedelta(minutes=1)
PUMPS = HEALTHY, WORN, DEAD_PROBE = ("pump-1", "pump-2", "pump-3")
INTERVAL_MINUTES = {"vibration": 2, "flow": 5, "temperature": 12}
FAULT_AGE_MINUTES = 90
MAPPING = '\n[[mappings]]\nname = "pumps"\ntopic = "pumps/+/+"\ndevice = "{1}"\ntime = "at"\n'


class Sample(NamedTuple):
    ts: datetime
    device: str
    name: str
    value: float


def simulate_pumps(now):
    """Return four hours of samples in the order of time. No two signals of a pump share a time."""
    chance = random.Random(current_seed())
    samples = []
    for number, pump in enumerate(PUMPS):
        normal = {"vibration": 2 + number, "flow": 20 + 10 * number, "temperature": 60}
        for offset_s, (name, interval) in enumerate(INTERVAL_MINUTES.items()):
            for age in range(0, 240, interval):
                value = normal[name] + chance.uniform(-0.2, 0.2)
                if (pump, name) == (DEAD_PROBE, "temperature") and age < FAULT_AGE_MINUTES:
                    continue
                if (pump, name) == (WORN, "vibration") and age < FAULT_AGE_MINUTES:
                    value += 3
                if (pump, name, age) == (HEALTHY, "vibration", 0):
                    value += 7  # An unfinished window would hold nothing but this spike.
                samples.append(Sample(now - age * MINUTE - timedelta(seconds=offset_s), pump, name, value))
    return sorted(samples)


def align_signals(samples):
    """Return the vibration, flow and temperature for each device and time at which all three are known."""
    features = {}
    for ts, device, *_ in samples:
        recent = [sample for sample in samples if sample.device == device and ts - 30 * MINUTE <= sample.ts <= ts]
        vibrations, flows, temperatures = (
            [row.value for row in recent if row.name == name] for name in INTERVAL_MINUTES
        )
        if vibrations and flows and temperatures:
            features[device, ts] = fmean(vibrations), fmean(flows), temperatures[-1]
    return features


def compute_scores(training, samples):
    vibrations, *inputs = np.transpose([*align_signals(training).values()])
    weights, *_ = np.linalg.lstsq(np.column_stack([*inputs, np.ones(len(vibrations))]), vibrations)
    return {key: vibration - weights @ [*rest, 1] for key, (vibration, *rest) in align_signals(samples).items()}


def send(site, samples):
    messages = [
        (f"pumps/{device}/{name}", json.dumps({"at": ts.isoformat(), name: value}), 1, False)
        for ts, device, name, value in samples
    ]
    publish.multiple(messages, hostname="127.0.0.1", port=site.read_port("mqtt"))


def save_file(site, title):
    path = site.folder / title
    path.parent.mkdir(exist_ok=True)
    path.write_text(read_guide_file(PAGE, title), "utf-8")
    return path


def add_job(site, title, more_settings):
    save_file(site, title)
    path = site.folder / "edgewater.toml"
    path.write_text(path.read_text("utf-8").replace("jobs = [", f"jobs = [{title!r}, ") + more_settings, "utf-8")


def read_rules():
    blocks = blocks_of((ROOT / "docs" / PAGE).read_text("utf-8"))
    (settings,) = (block.text for block in blocks if "[[alarms]]" in block.text)
    return settings[settings.index("\n[[alarms]]") :]


def wait_for_scores(site, expected):
    def read_scores():
        if ("pump_scores",) not in site.query("SHOW TABLES"):
            return []
        return site.query("SELECT device, ts, excess FROM pump_scores ORDER BY ALL")

    rows = [(*key, pytest.approx(expected[key], abs=1e-6)) for key in sorted(expected)]
    until(lambda: read_scores() == rows, what="the true scores")


def list_raised_alarms(site):
    sent = site.read_sent("maintenance.jsonl") if (site.folder / "maintenance.jsonl").exists() else []
    raised = [event for event in sent if event["event"] == "raised" and event["alarm"] == "worn pump"]
    return [(event["device"], datetime.fromisoformat(event["since"])) for event in raised]


def read_panels(site):
    url = f"http://127.0.0.1:{site.read_port('console')}"
    with httpx2.Client(base_url=url, timeout=DEADLINE_S, trust_env=False) as page:
        page.post("/api/session", json={"name": VIEWER, "password": PASSWORD}).raise_for_status()
        (dashboard,) = (item for item in page.get("/api/dashboards").json()["dashboards"] if item["name"] == "Pumps")
        return page.get("/api/dashboard-data", params={"id": dashboard["id"]}).raise_for_status().json()["panels"]


@pytest.mark.extended
def test_signals_that_arrive_separately_give_true_scores_alarms_and_panels(own_site):
    site = own_site
    now = datetime.now(UTC).replace(microsecond=0)
    samples = simulate_pumps(now)
    training = [sample for sample in samples if sample.ts < now - FAULT_AGE_MINUTES * MINUTE]
    scores = compute_scores(training, samples)

    add_job(site, "features.sql", MAPPING)
    (site.data / "ports.json").write_text(json.dumps({"console": free_port(), "gateway": free_port()}))
    with site.up():
        send(site, training)
        until(lambda: site.query("SELECT count(*) FROM readings WHERE device IN ?", [[*PUMPS]]) == [(len(training),)])
        assert site.query("SELECT count(vibration + flow + temperature) FROM wide") == [(0,)]
        with chdir(site.folder):
            runpy.run_path(save_file(site, "fit.py"))
        add_job(site, "scores.py", read_rules())
        wait_for_scores(site, compute_scores(training, training))

        send(site, samples[len(training) :])
        wait_for_scores(site, scores)
        until(lambda: list_raised_alarms(site), what="the alarm of the worn pump")

        save_file(site, "dashboards/pumps.json")
        site.run("dashboards", "import")
        values, alarms, chart = read_panels(site)

    worn_since = min(ts for (_, ts), score in scores.items() if score > 1)
    assert list_raised_alarms(site) == [(WORN, worn_since)]

    latest = {device: score for (device, _), score in scores.items()}
    assert {value["device"]: value["value"] for value in values["values"]} == pytest.approx(latest, abs=1e-6)
    assert [alarm["device"] for alarm in alarms["alarms"] if alarm["rule"] == "worn pump"] == [WORN]
    assert sorted(line["device"] for line in chart["lines"]) == [*PUMPS]

    # The running service would first wait for ten minutes of its own uptime.
    replay = site.run("alarms", "test", "--since", "5 hours")
    assert "no score: 1 time, 1 still open" in replay.stdout
    assert f"{DEAD_PROBE}: excess silent" in replay.stdout
    assert "pump_scores" not in replay.stderr
