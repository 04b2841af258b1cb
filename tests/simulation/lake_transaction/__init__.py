"""A model checker for lake transactions. It runs the product's code on simulated storage and controls every step.

`operations` defines the requests that a process can make. `world` executes them and checks the invariants. `storage`
and `delta_table` are the fakes that the product's code calls. `processes` defines writers, appliers, cleaners and
readers, and `setups` combines them. `explore` runs exhaustive or seeded schedules, and `sabotages` removes safety
rules.

The transaction log, coordinator, Delta log, checkpoint and orphan code is the product's own. A process is replayed from
its start against the results it has received until it makes a new request. Its state is therefore a list of results,
which can be stored, compared and restored.
"""
