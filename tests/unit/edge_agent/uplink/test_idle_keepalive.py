"""When the agent adds packets to an idle connection, and when it stops again."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.agent import Agent
from edge_agent.settings import AgentSettings
from edge_agent.spool.spool import SpoolSettings
from edge_agent.uplink.idle_keepalive import HOUR_S, NO_KEEPALIVE, IdleKeepalive, IdleTimer, KeepaliveStep
from edge_agent.uplink.mqtt_connection import Disconnected
from tests.support.fakes.identities import TestedAuthority
from tests.support.fakes.sender_bench import Bench


def lose_idle_connection(keepalive: IdleKeepalive, silence_s: float = 600) -> KeepaliveStep:
    keepalive.on_disconnected(silence_s)
    keepalive.on_connected(0.0)
    return keepalive.step


def count_hours_until_change(keepalive: IdleKeepalive) -> int:
    step = keepalive.step
    keepalive.on_connected(0.0)
    for hours in range(1, 1000):
        keepalive.count_connected_time(hours * HOUR_S)
        if keepalive.step != step:
            return hours
    raise AssertionError(f"{step} is kept for good")


def observe(timer: IdleTimer, *, sent_at_s: range | set[int], received_at_s: set[int], end_s: int) -> None:
    for now_s in range(end_s + 1):
        timer.observe(now_s, is_sending=now_s in sent_at_s, has_received=now_s in received_at_s)


@pytest.mark.parametrize(
    ("sent_at_s", "received_at_s", "end_s", "expected_s"),
    [
        pytest.param(range(600, 631), {0}, 630, 600, id="dropped silently"),
        pytest.param(set(), {0}, 600, 600, id="reset"),
        pytest.param({2}, {0}, 302, 300, id="closed after a message that needs no answer"),
        pytest.param({600}, {0, 601}, 1203, 0, id="has survived as long a silence"),
        pytest.param({30}, {0, 31}, 601, 570, id="has survived only a shorter one"),
        pytest.param(range(900), {0}, 899, 0, id="busy with a large message"),
    ],
)
def test_only_a_connections_longest_silence_is_suspected(
    sent_at_s: range | set[int], received_at_s: set[int], end_s: int, expected_s: int
) -> None:
    timer = IdleTimer()
    observe(timer, sent_at_s=sent_at_s, received_at_s=received_at_s, end_s=end_s)
    assert timer.suspect_silence_s == expected_s


def test_probes_get_more_frequent_and_then_give_way_to_pings() -> None:
    keepalive = IdleKeepalive()
    steps = [lose_idle_connection(keepalive) for _ in range(7)]
    assert steps == [(240, 0), (45, 0), (20, 0), (0, 240), (0, 45), (0, 20), (0, 20)]


def test_proxy_gets_pings_and_steps_longer_than_the_silence_are_skipped() -> None:
    assert lose_idle_connection(IdleKeepalive(has_proxy=True), 60) == KeepaliveStep(ping_s=45)
    assert lose_idle_connection(IdleKeepalive(), 16) == NO_KEEPALIVE


def test_failed_trials_double_the_hold_and_a_successful_one_resets_it() -> None:
    keepalive = IdleKeepalive()
    holds_days = []
    for _ in range(7):
        assert lose_idle_connection(keepalive) == KeepaliveStep(probe_s=240)
        holds_days.append(count_hours_until_change(keepalive) / 24)
    assert holds_days == [1, 2, 4, 8, 16, 32, 32]

    keepalive.count_connected_time(10_000 * HOUR_S)
    lose_idle_connection(keepalive)
    assert count_hours_until_change(keepalive) == 24


def test_step_taken_by_mistake_is_undone_after_a_day() -> None:
    keepalive = IdleKeepalive()
    assert lose_idle_connection(keepalive, 40) == KeepaliveStep(probe_s=20)
    assert [count_hours_until_change(keepalive) for _ in range(3)] == [24, 1, 1]
    assert keepalive.step == NO_KEEPALIVE


def test_restarts_keep_the_step_and_do_not_prolong_its_hold(tmp_path: Path) -> None:
    file = tmp_path / "keepalive.json"
    lose_idle_connection(IdleKeepalive(file))
    assert IdleKeepalive(file, has_proxy=True).step == NO_KEEPALIVE

    for _ in range(24):
        keepalive = IdleKeepalive(file)
        assert keepalive.step == KeepaliveStep(probe_s=240)
        keepalive.on_connected(0.0)
        keepalive.count_connected_time(HOUR_S)
    assert IdleKeepalive(file).step == NO_KEEPALIVE


@pytest.mark.parametrize("content", [b"", b"\xff", b"[]", b"{}", b'{"probe_s": Infinity}'])
def test_damaged_file_is_reported_and_replaced(
    tmp_path: Path, content: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "keepalive.json"
    file.write_bytes(content)
    lose_idle_connection(IdleKeepalive(file))
    assert f"cannot read {file}" in caplog.text
    assert IdleKeepalive(file).step == KeepaliveStep(probe_s=240)


def test_step_applies_although_it_cannot_be_saved(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    assert lose_idle_connection(IdleKeepalive(tmp_path / "missing" / "keepalive.json")) == KeepaliveStep(probe_s=240)
    assert "a restart forgets the keep-alive" in caplog.text


class TestSender:
    @pytest.fixture
    def bench(self, tmp_path: Path) -> Iterator[Bench]:
        bench = Bench(tmp_path, SpoolSettings(), send_interval_s=600)
        yield bench
        bench.spool.close()

    @staticmethod
    def end_connection(bench: Bench, silence_s: int) -> None:
        connection = bench.connections[-1]
        observe(connection.idle_timer, sent_at_s=set(), received_at_s=set(), end_s=silence_s)
        bench.sender.run_once([Disconnected(connection, "connection lost")])
        bench.clock.advance(30)
        bench.sender.run_once([])

    def test_idle_loss_adds_probes_for_a_day_and_needs_no_visit_to_the_ca(self, bench: Bench) -> None:
        assert bench.complete_handshake().keepalive_step == NO_KEEPALIVE
        self.end_connection(bench, 600)
        assert bench.sender.failover.is_link_healthy

        connection = bench.complete_handshake()
        assert (connection.keepalive_step, connection.keepalive_s) == (KeepaliveStep(probe_s=240), 615)
        for _ in range(24):
            bench.clock.advance(HOUR_S)
            bench.sender.run_once([])
        assert connection.keepalive_step == NO_KEEPALIVE

    @pytest.mark.parametrize("silences_s", [(600, 0), (3,)], ids=["outage", "busy connection"])
    def test_other_loss_adds_nothing_and_needs_a_visit_to_the_ca(
        self, bench: Bench, silences_s: tuple[int, ...]
    ) -> None:
        bench.complete_handshake()
        for silence_s in silences_s:
            self.end_connection(bench, silence_s)
        assert not bench.sender.failover.is_link_healthy
        assert bench.complete_handshake().keepalive_step == NO_KEEPALIVE


def test_agent_tells_its_renewer_of_an_outage_but_not_of_an_idle_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    identity = TestedAuthority(tmp_path).identity(tmp_path / "identity", "pump-7")
    folder = tmp_path / "agent"
    settings = AgentSettings(
        dir=folder, identity=str(identity), mqtt="mqtts://127.0.0.1", send_interval_s=600, proxy="http://127.0.0.1:9"
    )
    agent = Agent(settings, [])
    reported: list[bool] = []
    monkeypatch.setattr(agent._identity, "poll", reported.append)
    keepalive = agent.sender.failover.idle_keepalive

    for silence_s in (600, 0):
        keepalive.on_disconnected(silence_s)
        agent._poll_certificate()
    lose_idle_connection(keepalive)
    agent.sender.spool.close()

    assert reported == [True, False]
    assert IdleKeepalive(folder / "keepalive.json").step == KeepaliveStep(ping_s=240)
