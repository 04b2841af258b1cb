"""Compare calls through the gateway and Mosquitto with direct HTTP calls to the Flask example on an agent.

    python benchmarks/gateway.py [--seconds 3]

The routing strategies are then measured on eight simulated devices, of which one takes 0.3 s and one fails. The exit
status is 1 if the example's response is wrong.
"""

import argparse
import asyncio
import itertools
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import percentile, row
from edgewater.protocol.load_balancing import CALL_STRATEGIES
from tests.support.fakes.called_fleet import Answer, Caller, fleet, gateway, port_of
from tests.support.processes import ROOT, Product, edgewater
from tests.support.services.mosquitto import Mosquitto
from tests.support.wait import until

FUNCTIONS = {strategy.replace("-", "_"): strategy for strategy in CALL_STRATEGIES}
RULES = "".join(f'[[calls]]\nfunction = "{name}"\nstrategy = "{one}"\nkey = "k"\n' for name, one in FUNCTIONS.items())


async def load(port: int, path: str, at_once: int, seconds: float) -> tuple[list[Answer], list[float]]:
    """The answers; and calls a second, p50 and p99 in ms."""
    answers = []
    keys = itertools.count()
    began_s = time.monotonic()

    async def call() -> None:
        async with Caller(port) as caller:
            while time.monotonic() < began_s + seconds:
                answers.append(await caller.get(f"{path}?k={next(keys)}"))

    await asyncio.gather(*(call() for _ in range(at_once)))
    times = [1e3 * answer.took_s for answer in answers]
    return answers, [len(answers) / (time.monotonic() - began_s), percentile(times, 0.5), percentile(times, 0.99)]


async def measure(port: int, straight: int, mqtt: int, seconds: float) -> bool:
    """Print both tables; whether all answers were right."""
    right = True
    await load(port, "/f/hello_flask/", 1, 0.5)
    print(row("at once", "calls/s", "p50 ms", "p99 ms", "straight: calls/s", "p50 ms", "p99 ms", "ratio", "ms added"))
    print(row(*["---"] * 9))
    for at_once in (1, 16, 64):
        answers, ours = await load(port, "/f/hello_flask/", at_once, seconds)
        _, peer = await load(straight, "/", at_once, seconds)
        right &= {answer.body for answer in answers} == {b"Hello, World!"}
        print(row(at_once, *ours, *peer, ours[0] / peer[0], ours[1] - peer[1]))
    print("\n" + row("16 at once", "calls/s", "p50 ms", "p99 ms", "% to the slow", "% to the failing"))
    print(row(*["---"] * 6))
    async with fleet(8, mqtt, [*FUNCTIONS]) as devices:
        devices[0].become("slow")
        devices[1].become("failing")
        for name, strategy in FUNCTIONS.items():
            answers, figures = await load(port, f"/f/{name}", 16, seconds)
            by = [answer.headers["edgewater-device"] for answer in answers]
            print(row(strategy, *figures, *(100 * by.count(one.name) / len(by) for one in devices[:2])))
    return right


def main() -> int:
    """Start the three, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--quick", dest="seconds", action="store_const", const=0.2, help="a few seconds' worth")
    seconds = parser.parse_args().seconds
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name, Mosquitto(Path(name) / "mqtt") as broker:
        command = edgewater("agent", "run", ROOT / "examples/hello_flask.py", "--mqtt", broker.url, "--device", "a")
        command += ["--dir", f"{name}/spool", "--run-dir", name, "--http-port", "0"]
        with gateway(Path(name), broker.url, RULES) as started, Product(Path(name), "agent-a", command) as agent:
            url = until(lambda: agent.ready()["functions"][0].get("url"), 30, "the function")
            right = asyncio.run(measure(port_of(started), int(url.rpartition(":")[2]), broker.port, seconds))
    print("each answer is the function's" if right else "WRONG: an answer is not the function's")
    return 0 if right else 1


if __name__ == "__main__":
    sys.exit(main())
