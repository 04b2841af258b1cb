"""A small mutation fuzzer that is guided by outcomes instead of code coverage.

The outcome of an input is the target's return value, or the words of its error without numbers and quoted text.
Edgewater's errors differ at each branch, so they serve the purpose of instrumentation, even in C libraries.

Guarantees: a failing input is saved to the target's corpus before FuzzFailure is raised. The same seed and corpus give
the same inputs.

Limits: an input has at most INPUT_BYTES_MAX bytes. It may take SECONDS_MAX of CPU time and raise peak memory by
MEMORY_BYTES_MAX.
"""

import hashlib
import random
import re
import resource
import struct
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import RejectError

CORPUS = Path(__file__).parent / "corpus"
INPUT_BYTES_MAX = 16 * 1024
KEPT_BYTES_MAX = 1500
SECONDS_MAX = 2.0
MEMORY_BYTES_MAX = 128 << 20
INPUTS_MAX = 2000
_VARIES = re.compile(r"'[^']*(?:'|$)|\"[^\"]*(?:\"|$)|\$[^ ]*")
_WORD = re.compile(r"(?<![^\s(:])[a-zA-Z]{2,}(?![^\s).,:;])")
_NUMBERS = (0, 1, -1, 2, 127, 128, 255, 256, 2**15 - 1, 2**15, 2**16, 2**31 - 1, -(2**31), 2**32 - 1, 2**62, 2**63 - 1)


@dataclass(frozen=True)
class Target:
    """A fuzz target. `run` takes any bytes and may raise only `refusals`. `tokens` are fragments for mutations."""

    name: str
    run: Callable[[bytes], object]
    refusals: tuple[type[Exception], ...] = (RejectError,)
    tokens: tuple[bytes, ...] = ()


class FuzzFailure(AssertionError):  # noqa: N818 - it is a test failure
    """An input caused a failure. It has been saved to the corpus."""

    def __init__(self, target: Target, data: bytes, what: str) -> None:
        self.data = data
        super().__init__(f"target {target.name}: {what}; input {data[:80]!r} ({len(data)} bytes)")


def load_corpus(target: Target) -> list[bytes]:
    """Return the saved inputs in a fixed order."""
    return [path.read_bytes() for path in sorted((CORPUS / target.name).glob("*"))]


def save_to_corpus(target: Target, data: bytes, kind: str) -> Path:
    """Write `data` into the corpus."""
    path = CORPUS / target.name / f"{kind}-{hashlib.sha256(data).hexdigest()[:12]}"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)
    return path


def _message_signature(message: object) -> str:
    """Return the words of a message that do not depend on the input."""
    return " ".join(_WORD.findall(_VARIES.sub("", str(message)))[:20])


def run_input(target: Target, data: bytes) -> str:
    """Run one input and return its outcome. Raise FuzzFailure for an unexpected error or excessive time or memory."""
    cost = ""
    for _ in range(2):  # The first run may be slow because it imports a library.
        started_s, memory = time.thread_time(), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        try:
            outcome = f"taken {target.run(data)}"
        except target.refusals as error:
            outcome = f"{type(error).__name__} {_message_signature(error)}"
        except Exception as error:
            save_to_corpus(target, data, "found")
            raise FuzzFailure(target, data, repr(error)[:300]) from error
        took_s = time.thread_time() - started_s
        grown = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - memory) << 10
        if took_s < SECONDS_MAX and grown < MEMORY_BYTES_MAX:
            return outcome
        cost = f"it took {took_s:.1f} s and {grown >> 20} MiB"
    save_to_corpus(target, data, "found")
    raise FuzzFailure(target, data, cost)


def explore(
    target: Target, seconds: float, seed: int, before: Callable[[bytes], None] = lambda _: None
) -> tuple[int, dict[str, bytes]]:
    """Fuzz for `seconds`. Return the number of inputs tried and the shortest input for each outcome.

    `before` is called with each input before it runs.
    """
    generator = random.Random(seed)
    outcomes: dict[str, bytes] = {}
    tried, until_s = 0, time.monotonic() + seconds
    inputs = load_corpus(target) or [b""]
    unreplayed = list(inputs)
    while time.monotonic() < until_s:
        data = unreplayed.pop() if unreplayed else mutate(generator, inputs, target.tokens)
        before(data)
        tried += 1
        outcome = run_input(target, data)
        shortest = outcomes.get(outcome)
        if shortest is None or len(data) < len(shortest):
            outcomes[outcome] = data
            if shortest is None and len(inputs) < INPUTS_MAX:
                inputs.append(data)
    return tried, outcomes


def mutate(generator: random.Random, inputs: Sequence[bytes], tokens: Sequence[bytes]) -> bytes:
    """Return one of `inputs`, preferring newer ones, with one to six mutations."""
    data = bytearray(inputs[max(generator.randrange(len(inputs)), generator.randrange(len(inputs)))])
    for _ in range(generator.choice((1, 1, 1, 2, 3, 6))):
        _mutate_once(generator, data, inputs, tokens)
    return bytes(data[:INPUT_BYTES_MAX])


def _mutate_once(generator: random.Random, data: bytearray, inputs: Sequence[bytes], tokens: Sequence[bytes]) -> None:
    offset = generator.randrange(len(data) + 1)
    kind = generator.randrange(9)
    if kind == 0 and offset < len(data):
        data[offset] ^= 1 << generator.randrange(8)
    elif kind == 1:
        data[offset : offset + 1] = bytes([generator.randrange(256)])
    elif kind == 2:
        del data[offset : offset + generator.randrange(1, 20)]
    elif kind == 3:
        data[offset:offset] = data[offset : offset + generator.randrange(1, 40)] * generator.choice((1, 2, 30))
    elif kind == 4:
        form = generator.choice("<>") + generator.choice("HIQ")
        size = struct.calcsize(form)
        data[offset : offset + size] = struct.pack(form, generator.choice(_NUMBERS) % (1 << 8 * size))
    elif kind == 5:
        other = generator.choice(inputs)
        cut = generator.randrange(len(other) + 1)
        data[offset:] = other[cut:]
    elif kind == 6 and tokens:
        data[offset:offset] = generator.choice(tokens)
    elif kind == 7 and tokens:
        data[offset : offset + generator.randrange(12)] = generator.choice(tokens)
    elif tokens:
        # Repeating a token produces deep nesting and very long numbers.
        data[offset:offset] = generator.choice(tokens) * generator.choice((2, 20, 2000))
