"""The benchmark of limits names its tests as strings, so a moved or renamed test would break it unnoticed."""

from benchmarks.bounds import LIMITS, ROOT


def test_every_test_that_records_a_measurement_exists():
    missing = []
    for test in LIMITS:
        file_name, function_name = test.split("::")
        path = ROOT / "tests" / file_name
        if not path.exists() or f"def {function_name}(" not in path.read_text("utf-8"):
            missing.append(test)
    assert not missing, "update LIMITS in benchmarks/bounds.py"
