"""The size of a merge's pieces follows the memory that the process may use."""

from __future__ import annotations

import runpy

import pytest

from edgewater.limits import KIB, MIB
from lake.compaction import batch_reading
from lake.query import memory_budget


@pytest.mark.parametrize(("memory_mib", "batch_kib"), [(900, 512), (3072, 512), (3800, 2048)])
def test_batches_are_larger_only_on_a_large_machine(memory_mib, batch_kib, monkeypatch):
    monkeypatch.setattr(memory_budget, "read_memory_bytes", lambda: memory_mib * MIB)
    assert runpy.run_path(batch_reading.__file__)["BATCH_BYTES"] == batch_kib * KIB
