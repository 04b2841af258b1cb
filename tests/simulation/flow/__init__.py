"""Simulate the whole pipeline in one process, with a simulated clock, network, disks and object store.

    make simulate SEEDS=1000 SEED=0

`plan` generates and runs a seed's events and shrinks failures. `world` holds the state, and `checks` holds the
invariants. `devices`, `bridges` and `workers` run product code on the fakes in `log` and `lake_store`. `fibers` lets a
process be paused or killed mid-operation. `sabotages` removes safety rules one at a time, and the simulation must
detect each removal. docs/internals/tests.md lists the faults and explains how to read a trace.
"""
