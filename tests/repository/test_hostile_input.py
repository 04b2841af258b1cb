"""Untrusted input never becomes code, a shell command or an unhandled decoding error.

Ruff's S rules cover most of this. These checks cover the rest, and cannot be silenced with `noqa`.
"""

import ast
import pickle
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.protocol.dedup import PartitionDedup
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.rows.decoding import DeduplicationResult, deduplicate
from tests.repository.sources import PACKAGES, parse_file, python_files, relative

ALLOWED_CALLS = {
    "edge_agent/functions/loader.py": {"exec"},
    "stream_jobs/ingest/mappings/decoders/child.py": {"exec"},
    "stream_jobs/jobs/loader.py": {"exec"},
}
"""The loaders deliberately run the function, job or decoder file that the operator names."""
FORBIDDEN_MODULES = {"pickle", "cPickle", "_pickle", "marshal", "shelve", "dill", "cloudpickle", "jsonpickle", "joblib"}
FORBIDDEN_CALLS = {
    "eval", "exec", "__import__", "yaml.load", "yaml.unsafe_load", "yaml.full_load", "os.system", "os.popen",
    "subprocess.getoutput", "subprocess.getstatusoutput", "code.interact", "tempfile.mktemp",
}  # fmt: skip
FORBIDDEN_ARGUMENTS = {"shell": True, "allow_pickle": True}


def _find_violations(module: ast.Module, allowed: frozenset[str] = frozenset()) -> Iterator[tuple[int, str]]:
    """Yield the line and a description of each violation."""
    for node in ast.walk(module):
        if isinstance(node, (ast.Import, ast.ImportFrom)):
            names = {alias.name for alias in node.names} | {getattr(node, "module", None) or ""}
            for top in {name.split(".")[0] for name in names} & FORBIDDEN_MODULES:
                yield node.lineno, f"{top} runs what is packed in it"
        elif isinstance(node, ast.Call):
            called = ast.unparse(node.func)
            if called in FORBIDDEN_CALLS - allowed:
                yield node.lineno, f"{called} runs text, or names a file that somebody else may make first"
            for argument in node.keywords:
                value = argument.value
                if (
                    isinstance(value, ast.Constant)
                    and FORBIDDEN_ARGUMENTS.get(argument.arg or "") is value.value is True
                ):
                    yield node.lineno, f"{argument.arg}=True"
        elif isinstance(node, ast.ExceptHandler) and "msgspec." in ast.unparse(node.type or ast.Tuple([])):
            # Catching only msgspec's errors misses the others; see `decode_errors.py`.
            yield node.lineno, "except DECODE_ERRORS, not single errors of msgspec"


def test_product_has_no_forbidden_calls_or_imports() -> None:
    found = [
        f"{relative(path)}:{line}: {why}"
        for path in python_files(*PACKAGES)
        for line, why in _find_violations(parse_file(path), frozenset(ALLOWED_CALLS.get(relative(path), ())))
    ]
    assert not found


def test_examples_and_benchmarks_have_no_forbidden_calls_or_imports() -> None:
    """Users copy them."""
    for path in python_files("examples", "benchmarks"):
        assert list(_find_violations(parse_file(path))) == [], relative(path)


@pytest.mark.parametrize(
    "text",
    [
        "import pickle", "from marshal import loads", "import shelve as s", "eval(x)", "exec(x)", "yaml.load(x)",
        "subprocess.run(x, shell=True)", "os.system(x)", "tempfile.mktemp()", "numpy.load(x, allow_pickle=True)",
        "try:\n    x\nexcept msgspec.DecodeError:\n    y",
    ],
)  # fmt: skip
def test_each_forbidden_construct_is_detected(text: str) -> None:
    assert len(list(_find_violations(ast.parse(text)))) == 1


class _PickleTrap:
    """An object that creates a file when it is unpickled."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[object, ...]:
        return Path.touch, (self.path,)


def test_pickle_in_the_log_becomes_a_dead_letter_without_running(tmp_path: Path) -> None:
    trap = tmp_path / "ran"
    data = pickle.dumps(_PickleTrap(trap))
    deduplicated = DeduplicationResult()
    deduplicate(PartitionDedup(0, [0] * 256), [ConsumedRecord(0, 0, 1, data)], deduplicated)
    assert len(deduplicated.dead_letters) == 1
    assert not trap.exists()
    pickle.loads(data)  # noqa: S301 - the trap works
    assert trap.exists()
