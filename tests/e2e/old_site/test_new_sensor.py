"""The owner of the old site adds a Tasmota plug with the guide's mapping, and later restores a backup."""

import json
import shutil

import pytest
from paho.mqtt import publish

from tests.support.old_site.answers import CHECKS
from tests.support.old_site.project import read_guide_file
from tests.support.wait import until

PLUG_ROWS = "SELECT name, coalesce(text, value::VARCHAR) FROM readings_all WHERE device = 'plug' ORDER BY name, ts"


def send(site, topic, payload, *, retain=False):
    port = site.read_port("mqtt")
    publish.single(topic, payload, qos=1, retain=retain, client_id="DVES_1", hostname="127.0.0.1", port=port)


def add_tasmota_mapping(site):
    tables = read_guide_file("mappings.md", "systems.toml").split("\n\n")
    (table,) = (table for table in tables if 'preset = "tasmota"' in table)
    with (site.folder / "edgewater.toml").open("a", encoding="utf-8") as settings:
        settings.write(f"\n{table}\n")


@pytest.mark.extended
def test_plug_is_noticed_mapped_and_stored_once_across_a_restore(own_site, tmp_path):
    site = own_site
    with site.up():
        send(site, "tele/plug/LWT", "Online", retain=True)
        until(lambda: "no mapping reads 'tele/plug/LWT' from client 'DVES_1'" in site.run("status").stdout)

        add_tasmota_mapping(site)
        until(lambda: site.query(PLUG_ROWS), what="the retained availability")
        send(site, "stat/plug/RESULT", json.dumps({"POWER": "ON"}))
        send(site, "stat/plug/POWER", "ON")
        send(site, "tele/plug/SENSOR", json.dumps({"Time": "2000-01-01T01:00:00", "ENERGY": {"Power": 2000}}))
        send(site, "tele/plug/LWT", "Offline", retain=True)
        site.run("backup", tmp_path / "backups")
        until(lambda: "no mapping reads" not in site.run("status").stdout)

    shutil.rmtree(site.data)
    site.run("restore", *(tmp_path / "backups").glob("edgewater-*"))
    with site.up("up-restored"):
        send(site, "stat/plug/POWER", "OFF")
        until(lambda: ("POWER", "0.0") in site.query(PLUG_ROWS), what="the switching after the restore")

    assert site.query(PLUG_ROWS) == [
        ("ENERGY.Power", "2000.0"),
        ("ENERGY.Power", "unavailable"),
        ("LWT", "1.0"),
        ("LWT", "0.0"),
        ("POWER", "1.0"),
        ("POWER", "0.0"),
    ]
    CHECKS["raw rows"](site)
