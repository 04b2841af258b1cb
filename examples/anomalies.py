"""A stateful step that keeps an online model for each machine, and reports the measurements that it finds unusual.

    pip install river
    edgewater up examples/anomalies.py
    edgewater query "SELECT * FROM anomalies"

The model stays in memory between rows. `codec=` converts it to bytes only for checkpoints. This codec writes JSON.
`(pickle.dumps, pickle.loads)` works for any model, but lets everyone who can write to the lake run code in the job.
Its tests, in tests/component/examples/test_anomalies.py, need no running service.
"""

from __future__ import annotations

import json
from typing import Any

from river import anomaly

from edgewater import Job

RANGES = {"temperature": (0.0, 100.0), "vibration": (0.0, 10.0)}
THRESHOLD = 0.9

job = Job("anomalies")

# Each device starts with a copy of this model. With a fixed seed, rows that are replayed get the same scores again.
UNTRAINED = anomaly.HalfSpaceTrees(n_trees=10, height=6, window_size=100, limits=RANGES, seed=1)


def dump(model: anomaly.HalfSpaceTrees) -> bytes:
    """Save what the model has counted. Its trees follow from the seed."""
    masses = [(node.l_mass, node.r_mass) for tree in model.trees for node in tree.iter_dfs()]
    return json.dumps({"counter": model.counter, "masses": masses}).encode()


def load(content: bytes) -> anomaly.HalfSpaceTrees:
    saved, model = json.loads(content), UNTRAINED.clone()
    if saved["masses"]:
        # The first row builds the trees, and the model starts to score after a whole window of rows.
        for _ in range(model.window_size if any(reference for _, reference in saved["masses"]) else 1):
            model.learn_one(dict.fromkeys(RANGES, 0.0))
        nodes = [node for tree in model.trees for node in tree.iter_dfs()]
        for node, masses in zip(nodes, saved["masses"], strict=True):
            node.l_mass, node.r_mass = masses
        model.counter = saved["counter"]
    return model


@job.step(stream="bearings", table="anomalies", key="device", state=UNTRAINED, codec=(dump, load))
def score(row: dict[str, Any], model: anomaly.HalfSpaceTrees) -> dict[str, float] | None:
    """Score a measurement and then learn from it. A model scores 0 until it has seen 100 rows."""
    features = {name: row[name] for name in RANGES}
    result = model.score_one(features)
    model.learn_one(features)
    return {**features, "score": result} if result > THRESHOLD else None
