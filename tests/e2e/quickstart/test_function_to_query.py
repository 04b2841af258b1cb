"""One pass through the whole pipeline that needs only Python, so that `make test` includes it."""

import json

from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

COUNTER = """\
import itertools

from edgewater import every

numbers = itertools.count(1)


@every(0.05)
def counter():
    return {"number": next(numbers)}
"""
ROWS_MIN = 20


def test_each_reading_of_a_function_is_in_the_result_of_a_query_once(tmp_path):
    (tmp_path / "counter.py").write_text(COUNTER)
    up = RunningStack(tmp_path / "data", str(tmp_path / "counter.py"), "--mqtt-port", "0")
    with up.start().product:
        until(lambda: up.rows() >= ROWS_MIN, what="the first rows")
        assert up.interrupt() == 0, up.output

    sql = "SELECT value FROM readings WHERE name = 'number' ORDER BY value"
    result = run(edgewater("query", "--dir", up.directory, "--format", "json", sql), check=True)
    values = [json.loads(line)["value"] for line in result.stdout.splitlines()]
    assert len(values) >= ROWS_MIN
    assert values == list(range(1, len(values) + 1))
    assert "Traceback" not in up.output
