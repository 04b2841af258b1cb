"""Processes that modify one lake concurrently. Run as `python -m tests.support.faults.lake_transfers VERB DIR ...`.

    move DIR NAME COUNT SEED      moves amounts between accounts of two tables, COUNT times, each with a row in `moves`
    hold DIR POINT HOW            appends to `held` until it is disturbed within applying, at the crash point POINT

`move` records its progress in the table, so it resumes after a kill. `hold` is either `stopped` (by SIGSTOP, until it
is continued) or `disconnected` (its writes do not reach the lake until it reads a line from standard input). It then
continues, up to six appends in total. Each line on standard output reports a committed transaction.
"""

import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable

import pyarrow as pa

import lake
from edgewater.errors import RetryError
from lake.stores.storage import DirectoryStorage
from lake.tables import delta
from tests.support.wait import DEADLINE_S

ACCOUNTS = 4
AMOUNT = 100
APPENDS = 6


def accounts(directory: str) -> lake.Lake:
    """Create a lake in which `accounts_a` and `accounts_b` each have ACCOUNTS accounts with AMOUNT in each."""
    data_lake = lake.open(directory, create=True)
    rows = pa.table({"id": list(range(ACCOUNTS)), "amount": [AMOUNT] * ACCOUNTS})
    with data_lake.transaction() as t:
        t.append("accounts_a", rows)
        t.append("accounts_b", rows)
        t.append("moves", _move("", 0, 0, 0, 0).slice(0, 0))
    return data_lake


def _move(name: str, n: int, source: int, target: int, amount: int) -> pa.Table:
    return pa.table({"name": [name], "n": [n], "source": [source], "target": [target], "amount": [amount]})


def _transfer(t: lake.Transaction, name: str, n: int, source: int, target: int, amount: int) -> None:
    """Move `amount` from account `source` in `accounts_a` to `target` in `accounts_b`, within one transaction."""
    for table, account, change in (("accounts_a", source, -amount), ("accounts_b", target, amount)):
        (balance,) = t.query(f"SELECT amount FROM {table} WHERE id = ?", [account]).arrow()["amount"].to_pylist()
        t.overwrite(table, pa.table({"id": [account], "amount": [balance + change]}), "id = ?", [account])
    t.append("moves", _move(name, n, source, target, amount))


def _moves(directory: str, name: str, count: int, seed: int) -> None:
    generator = random.Random(seed)
    with lake.open(directory) as data_lake:
        # Commits from before a kill must be published before the moves are counted.
        while data_lake._commits.progress().waiting:
            data_lake._commits.publish()
            time.sleep(0.02)
        done = data_lake.query("SELECT count(*) AS done FROM moves WHERE name = ?", [name]).arrow()["done"][0].as_py()
        for n in range(done, count):
            source, target, amount = (generator.randrange(ACCOUNTS) for _ in range(3))
            data_lake.transact(lambda t: _transfer(t, name, n, source, target, amount), timeout_s=2 * DEADLINE_S)  # noqa: B023 - called here
            print(n, flush=True)


class _Disturbance:
    """Stops or disconnects the lease holder the second time that it passes `point`."""

    def __init__(self, point: str, how: str) -> None:
        self._point = point
        self._how = how
        self._passes = 0
        self.connected = threading.Event()
        self.connected.set()

    def on_crash_point(self, name: str) -> None:
        """Stand in for `crash_point`."""
        if name != self._point:
            return
        self._passes += 1
        if self._passes != 2:
            return
        print("disturbed", flush=True)
        if self._how == "stopped":
            os.kill(os.getpid(), signal.SIGSTOP)
        else:
            self.connected.clear()
            threading.Thread(target=self._reconnect_on_input, daemon=True).start()

    def _reconnect_on_input(self) -> None:
        sys.stdin.readline()
        self.connected.set()


def _retry_until(step: Callable[[], int], least: int) -> int:
    """Call `step` until it returns at least `least`, ignoring RetryError, and return that result."""
    while True:
        try:
            if (number := step()) >= least:
                return number
        except RetryError:
            pass
        time.sleep(0.05)


def _hold(directory: str, point: str, how: str) -> None:
    disturbance = _Disturbance(point, how)
    delta.crash_point = disturbance.on_crash_point  # type: ignore[attr-defined]
    real = DirectoryStorage.create

    def create(self: DirectoryStorage, path: str, content: bytes, point: str) -> bool:
        if not disturbance.connected.is_set():
            raise RetryError("no connection")
        return real(self, path, content, point)

    DirectoryStorage.create = create  # type: ignore[method-assign]
    with lake.open(directory) as data_lake:
        for n in range(APPENDS):
            prepared = data_lake._commits.prepare({"held": pa.table({"n": [n]})})
            number = _retry_until(lambda: data_lake._commits.commit(prepared), 1)  # noqa: B023 - called here
            _retry_until(data_lake._commits.publish, number)
            print(n, flush=True)


if __name__ == "__main__":
    if sys.argv[1] == "move":
        _moves(sys.argv[2], sys.argv[3], int(sys.argv[4]), int(sys.argv[5]))
    else:
        _hold(sys.argv[2], sys.argv[3], sys.argv[4])
