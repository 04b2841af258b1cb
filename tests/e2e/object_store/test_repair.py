"""Test the repair of a lake in an object store."""

import pytest

from edgewater.errors import RetryError, StopError
from lake.repair.file_moves import list_set_aside_files
from lake.repair.repair import repair_lake
from lake.stores import retries
from tests.e2e.object_store import test_read_outages
from tests.e2e.object_store.test_read_outages import ROWS
from tests.support.cases import extended_except
from tests.support.data.damaged_lake import back_up
from tests.support.data.lake_rows import readings
from tests.support.faults.fault_proxy import Faults

here = test_read_outages.here
proxy = test_read_outages.proxy


def repair(here, backup=None):
    here.close()
    return repair_lake(here.location, backup, here._commits.clock, print, is_confirmed=True)


@pytest.mark.parametrize("fault", extended_except(["errors", "refused"], "errors"))
@pytest.mark.parametrize("only", [".parquet", "_delta_log/0"])
def test_repair_does_not_take_an_outage_for_damage(here, proxy, monkeypatch, capsys, fault, only):
    monkeypatch.setattr(retries, "RETRY_S", 0.01)
    proxy.faults = Faults(1, only=only, **{fault: 1.0})
    with pytest.raises((RetryError, StopError)):
        repair(here)

    proxy.faults = Faults(1)
    assert capsys.readouterr().out == ""
    assert len(here.query("FROM readings")) == ROWS


@pytest.mark.parametrize("has_backup", [True, False])
def test_damaged_objects_are_repaired(here, tmp_path, has_backup):
    back_up(here._commits, tmp_path)
    storage = here._commits.storage
    data_file = here.snapshot().files("readings")[0].removeprefix(f"{here.location}/")
    for path in (data_file, f"tables/readings/_delta_log/{1:020d}.json"):
        with storage.open_output(path) as output:
            output.write(b"damaged")

    assert not repair(here, tmp_path if has_backup else None)
    here.commit({"readings": readings(1, seq=2)})
    assert len(here.table("readings").scan()) == 1 + ROWS * has_backup
    assert len(list_set_aside_files(storage)) == (not has_backup)


def test_rows_of_a_rewritten_object_come_from_the_object_that_it_replaced(here):
    with here.transaction() as change:
        change.delete("readings", "value = 0")
    (rewritten,) = here.snapshot().files("readings")
    here.commit({"readings": readings(3, seq=2)})
    here._commits.storage.delete(rewritten.removeprefix(f"{here.location}/"))

    assert not repair(here)
    assert len(here.query("FROM readings")) == ROWS - 1 + 3
