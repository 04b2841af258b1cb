"""A tuned process frees its reference cycles even when it is quiet, and spends little time on that."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from edgewater.system.processes import gc_tuning
from tests.support.wait import DEADLINE_S

QUIET_PROCESS = f"""
import gc, threading, weakref
from edgewater.system.processes import gc_tuning

class Client:
    pass

gc_tuning._INTERVAL_S = 0.01
gc_tuning.tune_garbage_collector()
for _ in range(2):
    client = Client()
    client.itself = client
    freed = threading.Event()
    weakref.finalize(client, freed.set)
    gc.collect()  # The client has been in use for long enough to reach the oldest generation.
    del client
    print(freed.wait({DEADLINE_S / 4}))
"""


def test_quiet_process_frees_old_reference_cycles_and_can_exit():
    result = subprocess.run(
        [sys.executable, "-c", QUIET_PROCESS], capture_output=True, text=True, timeout=DEADLINE_S, check=True
    )
    assert result.stdout.split() == ["True", "True"]


def test_slow_collection_postpones_only_the_next_one(monkeypatch):
    sleeps_s = []
    cpu_times_s = iter([0.0, 0.5, 0.5, 0.501])
    monkeypatch.setattr(gc_tuning, "time", SimpleNamespace(sleep=sleeps_s.append, thread_time=cpu_times_s.__next__))
    monkeypatch.setattr(gc_tuning, "gc", SimpleNamespace(collect=lambda: 0))
    with pytest.raises(StopIteration):  # The fake clock has run out.
        gc_tuning._collect_periodically()
    assert sleeps_s == [60, 500, 60]
