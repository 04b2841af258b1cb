"""Tests that pandas, which takes half a second to import, is loaded only on request."""

import subprocess
import sys

import pyarrow as pa
import pytest

import lake

pytest.importorskip("pandas")

_PROGRAM = """
import sys
from lake.lazy_imports.deferred_pandas import defer_pandas_import
defer_pandas_import()
import pyarrow
table = pyarrow.table({"v": [1, None]})
print("pandas" in sys.modules)
if sys.argv[1] == "import":
    import pandas
    frame = pandas.DataFrame({"v": [1.5, None]})
else:
    frame = table.to_pandas()
print(pyarrow.array(frame["v"]).null_count, pyarrow.table(frame).column("v").null_count)
"""


@pytest.mark.parametrize("way", ["import", "to_pandas"])
def test_pyarrow_detects_pandas_once_it_is_imported(way):
    output = subprocess.run([sys.executable, "-c", _PROGRAM, way], capture_output=True, text=True, check=True).stdout
    assert output.split() == ["False", "1", "1"]


def test_query_does_not_import_pandas(tmp_path):
    with lake.open(tmp_path, create=True) as here, here.transaction() as change:
        change.append("t", pa.table({"n": [1]}))
    program = f"""
import sys
from edgewater.cli.main import main
assert main(["query", "--dir", {str(tmp_path)!r}, "FROM t"]) == 0
print("pandas" in sys.modules)
"""
    output = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert output.split()[-1] == "False"
