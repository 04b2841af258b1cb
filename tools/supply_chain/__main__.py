"""The command line for the dependency audit and the bill of materials."""

import argparse
import datetime as dt
import json
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.processes import ROOT

from .accepted import read_accepted
from .advisories import advisories
from .bill import bill, refused, write
from .locks import complete, pinned
from .verdicts import Verdict

_WORDS = {True: "ok", False: "FAILED", None: "NOT KNOWN"}


def audit(*, require: bool) -> int:
    """Run all checks. Return 1 if one fails or, with `require`, if one could not run."""
    lock = ROOT / "requirements" / "dev.txt"
    accepted = read_accepted(ROOT / "requirements" / "accepted.toml", dt.datetime.now(dt.UTC).date())
    questions: dict[str, Callable[[], Verdict]] = {
        "lock": lambda: complete(ROOT, lock),
        "pinned": lambda: pinned(ROOT),
        "licences": lambda: refused(json.loads(bill(ROOT, ("all",))), accepted),
        "vulnerabilities": lambda: advisories(lock, accepted),
    }
    start_s = time.monotonic()
    with ThreadPoolExecutor(len(questions)) as pool:
        verdicts = dict(zip(questions, pool.map(lambda ask: ask(), questions.values()), strict=True))
    for name, verdict in verdicts.items():
        print(f"{_WORDS[verdict.passed]:<10} {name:<16} {verdict.lines[0]}")
        for line in verdict.lines[1:]:
            print(f"{'':<27} {line}")
    print(f"audit: {time.monotonic() - start_s:.1f} s")
    passed = [verdict.passed for verdict in verdicts.values()]
    return 1 if False in passed or (require and None in passed) else 0


def main(words: list[str]) -> int:
    """Run the `audit` or `bill` command."""
    parser = argparse.ArgumentParser(prog="python -m tools.supply_chain", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    asking = commands.add_parser("audit", help="the lock, its licences, and what is known against it")
    asking.add_argument("--require", action="store_true", help="fail also when nobody answers for vulnerabilities")
    writing = commands.add_parser("bill", help="write the bills of materials and the licences into a folder")
    writing.add_argument("folder", type=Path)
    arguments = parser.parse_args(words)
    if arguments.command == "audit":
        return audit(require=arguments.require)
    for path in write(ROOT, arguments.folder):
        print(path.name)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
