"""Test that `up` creates the tables of declared streams, also for a mapping that is saved while it runs."""

import pytest

from lake.commits import open_commits
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

JOB = """
from edgewater import Job

job = Job("plant", streams={"alerts": {"level": "int64"}})
job.sql("joined", "FROM visits FULL JOIN alerts USING (device, ts) SELECT reason, level")
"""


def build_mapping(stream):
    keys = f'name = "{stream}"\ntopic = "{stream}/+"\ndevice = "{{1}}"\nstream = "{stream}"'
    return f'[[mappings]]\n{keys}\ncolumns = {{ reason = "string" }}\n'


@pytest.mark.extended
def test_up_creates_the_tables_that_mappings_and_jobs_declare(tmp_path):
    settings = tmp_path / "edgewater.toml"
    settings.write_text(build_mapping("visits"))
    (tmp_path / "plant.py").write_text(JOB)

    up = RunningStack(tmp_path / "data", str(tmp_path / "plant.py"), "--config", str(settings))
    try:
        up.start()
        with open_commits(tmp_path / "data" / "lake") as lake:
            until(lambda: {"visits", "alerts"} <= {*lake.snapshot().tables}, what="the declared tables")
            assert lake.snapshot().query("FROM joined").arrow().to_pydict() == {"reason": [], "level": []}

            settings.write_text(build_mapping("visits") + build_mapping("repairs"))
            until(lambda: "repairs" in lake.snapshot().tables, what="the table of the new mapping")
        assert up.interrupt() == 0
    finally:
        up.product.kill()
