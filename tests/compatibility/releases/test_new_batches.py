"""Test that children, arrays and bytes wait at the workers of ce631682, and reach each job once after the upgrade."""

import itertools
from array import array
from contextlib import ExitStack
from pathlib import Path

import pytest

from edgewater.cli import main as cli
from edgewater.protocol import columns, wire
from edgewater.protocol.sharding import shard_of
from lake.commits import open_commits
from tests.support.data.child_batches import children_message
from tests.support.fakes.worker_fakes import NOW_US, epoch, readings_message
from tests.support.services.released import released_program, run_by, runs_release
from tests.support.services.worker_chain import Chain
from tests.support.wait import until

JOB = """
from edgewater import Job

job = Job("{name}")

@job.step(stream="readings", table="{name}_readings")
def readings(rows):
    return rows.select(["device", "seq"])

@job.step(stream="events", table="{name}_events")
def events(rows):
    return rows.select(["device", "seq"])
"""


class Gateway:
    """Sends batches of all kinds, and remembers the (device, seq) of each stream's rows."""

    def __init__(self, chain: Chain) -> None:
        self._chain = chain
        self._seqs = itertools.count(1)
        self.rows: dict[str, list[tuple[str, int]]] = {"readings": [], "events": []}
        self.batches = 0

    def send_plain(self) -> None:
        seq = next(self._seqs)
        self._send(readings_message("gw1", seq, rows=1))
        self.rows["readings"].append(("gw1", seq))

    def send_all_kinds(self) -> None:
        self.send_plain()
        seq = next(self._seqs)
        for _ in range(2):  # The log may have a batch twice.
            self._send(children_message("gw1", seq, ["a", "b"]))
        self.rows["readings"] += [("gw1~a", seq), ("gw1~b", seq)]
        for column in (columns.array_column("wave", [array("f", [1, 2])], "f"), columns.bytes_column("photo", [b"x"])):
            seq = next(self._seqs)
            body = wire.encode_columns([columns.timestamp_column("ts", [NOW_US]), column])
            self._send(wire.encode_batch(body, device="gw1", epoch=epoch(), seq=seq, rows=1, stream="events"))
            self.rows["events"].append(("gw1", seq))

    def _send(self, message: bytes) -> None:
        self._chain.send(message, "gw1")
        self.batches += 1

    def wait_until_read(self, *jobs: str) -> None:
        partition = self._chain.table[shard_of("gw1")]
        until((self._chain.directory / "lake" / "lake.json").exists, what="the lake")
        with open_commits(self._chain.lake) as commits:
            until(
                lambda: all(commits.read_position(job, partition).offset == self.batches for job in jobs),
                what=f"{jobs} to read {self.batches} batches",
            )


@pytest.mark.timeout(300)
def test_replay_gives_each_new_batch_once_to_jobs_behind_and_ahead_of_the_default_job(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    old = released_program("ce631682")
    files = {name: tmp_path / f"{name}.py" for name in ("behind", "ahead")}
    for name, file in files.items():
        file.write_text(JOB.format(name=name))

    def replay(*jobs: Path) -> int:
        return cli.main(["dead-letters", "replay", "--all", "--dir", str(chain.lake), "--jobs", *map(str, jobs)])

    with ExitStack() as exits:
        chain = Chain(tmp_path)
        exits.callback(chain.log.stop)
        exits.callback(chain.producer.close)
        gateway = Gateway(chain)
        workers = {name: run_by(chain.worker(name, files.get(name)), old) for name in ("readings", *files)}
        for worker in workers.values():
            exits.enter_context(worker)
        gateway.send_plain()
        gateway.wait_until_read(*workers)
        assert all(runs_release(worker, old) for worker in workers.values())

        workers["behind"].terminate()
        gateway.send_all_kinds()
        gateway.wait_until_read("readings", "ahead")
        workers["readings"].terminate()
        gateway.send_all_kinds()
        gateway.wait_until_read("ahead")
        workers["ahead"].kill()
        assert chain.query("SELECT count(*) AS n FROM dead_letters") == [{"n": 3}]
        assert replay(*files.values()) == 1
        assert "job behind has not run since the upgrade" in capsys.readouterr().out

        for worker in workers.values():
            run_by(worker, None).start()
        gateway.send_all_kinds()
        gateway.wait_until_read(*workers)
        for worker in workers.values():
            worker.terminate()

    assert replay(files["behind"]) == 1
    assert "job ahead skipped it before the upgrade; name its file with --jobs" in capsys.readouterr().out
    assert replay(*files.values()) == 0
    assert chain.query("FROM dead_letters") == []
    for stream, rows in gateway.rows.items():
        for table in (stream, f"behind_{stream}", f"ahead_{stream}"):
            stored = chain.query(f"SELECT device, seq FROM {table} ORDER BY ALL")
            assert [tuple(row.values()) for row in stored] == sorted(rows), table
    assert chain.query("SELECT DISTINCT wave, photo FROM events ORDER BY wave") == [
        {"wave": [1, 2], "photo": None},
        {"wave": None, "photo": b"x"},
    ]
