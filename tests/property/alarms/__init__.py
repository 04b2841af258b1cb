"""The model test of alarms: each alarm that a naive replay finds is raised once and ended once, and no other is.

    python -m tests.property.alarms --first 0 --seeds 100

A seed gives a list of `operations` (`scenarios`). `model` applies each one to the real service on a real lake (`world`)
and to the replay (`oracle`), and compares their events after each pass of the service. `network` plays the receivers,
and `deliveries` checks what each address has received. `sabotages` break the product on purpose, to show that the
checks can fail. `remote_sites` has the scenarios with metered gateways and their children.
"""
