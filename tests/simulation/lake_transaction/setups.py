"""Combinations of processes and storage: small ones for exhaustive search and large ones for seeded schedules."""

from lake.transaction_log.log_state import LakeParameters

from .explore import Setup
from .processes import MORE_COLUMNS, Program, applier, busy, cleaner, compactor, half_applier, reader, user, writer
from .world import WorldKind

SMALL = (
    Setup(
        "two workers of one partition, an applier, a reader",
        (("w1", writer(0)), ("w2", writer(0)), ("a1", applier()), ("r1", reader())),
        WorldKind(takeovers=0),
    ),
    Setup(
        "two appliers",
        (("a1", applier()), ("a2", applier())),
        before=(("w0", writer(0)),),
    ),
    Setup(
        "two appliers and a new column",
        (("a1", applier()), ("a2", applier())),
        before=(
            ("w0", writer(0, tables=("a",))),
            ("a0", applier(release=True)),
            ("u0", user("u", tables=("a",), columns=MORE_COLUMNS)),
        ),
    ),
    Setup(
        "replies that get lost",
        (("w1", writer(0)), ("w2", writer(0)), ("a1", applier())),
        WorldKind(directory=False, lost=1),
    ),
    Setup(
        "two replies that get lost, a user without a chain",
        (("u1", user("u")), ("w1", writer(0))),
        WorldKind(directory=False, lost=2),
    ),
    Setup(
        "a lost reply, and what it decided is compacted",
        (("u1", user("u", tables=("a",))), ("k1", compactor()), ("a1", applier())),
        # Less than nothing: what is removed is forgotten with the next publication.
        WorldKind(directory=False, lost=1, takeovers=0, parameters=LakeParameters(snapshots_kept_s=-1)),
    ),
    Setup(
        "power losses",
        (("w1", writer(0)), ("a1", applier())),
        WorldKind(power=True),
    ),
    Setup(
        "power losses while a lease is held",
        (("w1", writer(0)), ("a1", applier(times=2))),
        WorldKind(power=True, takeovers=0),
        before=(("w0", writer(1)),),
    ),
    Setup(
        "two appliers after a power loss",
        (("a1", applier()), ("a2", applier())),
        WorldKind(power=True, takeovers=2),
        before=(("w0", writer(0)), ("a0", half_applier)),
        cut_short=(f"tables/a/_delta_log/{1:020d}.json",),
    ),
    Setup(
        "a cleaner of orphans",
        (("u1", user("u")), ("c1", cleaner()), ("a1", applier())),
        WorldKind(cleans=True),
    ),
    Setup(
        "a staging id that expires",
        (
            ("u1", user("u", tries=1, tables=("a",))),
            ("w1", writer(0, rounds=2, tables=())),
            ("c1", cleaner(tables=("a",))),
        ),
        WorldKind(cleans=True, parameters=LakeParameters(staging_expires_after=2)),
    ),
    Setup(
        "two compactors of one table",
        (("k1", compactor()), ("k2", compactor()), ("a1", applier())),
        before=(("w0", writer(0, rounds=2)), ("a0", applier(release=True))),
    ),
    Setup(
        "the log is cleaned under a reader",
        (("b1", busy("b", rounds=2)), ("r1", reader())),
        WorldKind(cleans=True),
        before=(("b0", busy("c")),),
        records_between=1,
    ),
    Setup(
        "power losses while the log is cleaned",
        (("b1", busy("b", rounds=3)),),
        WorldKind(cleans=True, power=True),
        records_between=1,
    ),
)
"""Each is explored to the end, in seconds."""

MEDIUM = (
    Setup(
        "power losses with two workers",
        (("w1", writer(0)), ("w2", writer(1)), ("a1", applier())),
        WorldKind(power=True),
    ),
    Setup(
        "the log is cleaned under a writer",
        (("u1", user("u", tries=1, tables=("a",))), ("b1", busy("b", rounds=2))),
        WorldKind(cleans=True),
        before=(("b0", busy("c")),),
        records_between=1,
    ),
    Setup(
        "two appliers, a writer between them",
        (("a1", applier()), ("a2", applier()), ("w1", writer(0))),
        before=(("w0", writer(1)),),
    ),
    Setup(
        "two workers of one partition, two appliers",
        (("w1", writer(0)), ("w2", writer(0)), ("a1", applier()), ("a2", applier())),
    ),
    Setup(
        "two appliers and power losses",
        (("a1", applier()), ("a2", applier())),
        WorldKind(power=True),
        before=(("w0", writer(0)),),
    ),
    Setup(
        "two appliers and replies that get lost",
        (("a1", applier()), ("a2", applier())),
        WorldKind(directory=False, lost=1),
        before=(("w0", writer(0)),),
    ),
    Setup(
        "a compactor between two appliers",
        (("k1", compactor()), ("a1", applier()), ("a2", applier())),
        before=(("w0", writer(0, tables=("a",))),),
    ),
)
"""Each is explored to the end, in up to a minute."""


def _large(kind: WorldKind) -> tuple[tuple[str, Program], ...]:
    processes: tuple[tuple[str, Program], ...] = (
        ("w1", writer(0, rounds=3, apply=True)),
        ("w2", writer(0, rounds=3)),
        ("w3", writer(1, rounds=3)),
        ("u1", user("u", columns=MORE_COLUMNS)),
        ("k1", compactor(times=3)),
        ("k2", compactor(times=3)),
        ("a1", applier(times=4)),
        ("a2", applier(times=4, release=True)),
        ("r1", reader(times=4)),
    )
    return (*processes, ("c1", cleaner(times=2))) if kind.cleans else processes


def _kinds() -> dict[str, WorldKind]:
    return {
        "a directory": WorldKind(power=True, cleans=True, takeovers=20),
        "an object store": WorldKind(directory=False, cleans=True, lost=8, takeovers=20),
    }


LARGE = tuple(
    Setup(
        f"three writers, a user, two compactors, two appliers, a cleaner, a reader: {name}",
        _large(kind),
        kind,
        records_between=2,
    )
    for name, kind in _kinds().items()
)
"""For seeded schedules."""
