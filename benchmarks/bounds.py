"""Compare the time and memory that Edgewater takes under hostile clients, faults and shutdown with their limits.

    python benchmarks/bounds.py             # everything
    python benchmarks/bounds.py log broker  # the measurements whose names contain one of these words

Tests create these situations and check the outcome. They only record time and memory (`record_property`), because a
busy machine changes both. This script runs those tests and judges what they record, so run it on an idle machine.
The exit status is 1 if a test fails, or if a measurement is missing or above its limit. Measurements of a test that is
skipped for lack of Mosquitto or of a small disk count as missing.
"""

import argparse
import os
import sys
from collections import defaultdict
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT))
# The limits assume the tests' unscaled stall times and call timeouts.
os.environ["EDGEWATER_PATIENCE"] = "1"

from benchmarks.support.measure import row  # noqa: E402 - after the path is set
from tests.faults.back_pressure import BOUNDS_MIB  # noqa: E402 - after the path is set

LIMITS: dict[str, dict[str, float]] = {
    "component/edge_agent/functions/starting/test_fork_server_client.py"
    "::test_every_start_forks_from_the_same_fork_server": {"function start, median, ms": 20},
    "e2e/agent/test_agent.py::test_connected_agent_with_tls_loads_no_native_package_except_msgspec": {
        "agent with TLS, PSS, MiB": 30
    },
    "e2e/functions/test_http_functions.py::test_agent_exits_0_on_sigterm_with_an_idle_http_connection_open": {
        "agent with an idle caller, SIGTERM to exit, s": 5
    },
    "e2e/mqtt_broker/test_mqtt_broker.py::test_messages_sent_one_at_a_time_each_arrive_once": {
        "broker, a lone QoS 1 message, median, ms": 25
    },
    "e2e/mqtt_broker/test_mqtt_broker.py::test_queue_stays_bounded_with_many_publishers_and_a_stalled_subscriber": {
        "broker, 20 publishers and nobody reading, peak, MiB": 100
    },
    "e2e/mqtt_broker/test_mqtt_broker.py::test_broker_with_stalled_clients_exits_0_on_sigterm": {
        "broker with stalled clients, SIGTERM to exit, s": 5
    },
    "e2e/log/test_log_front.py::test_500_long_polls_each_receive_their_record_and_leave_no_sockets": {
        "log, idle connection, KiB": 24,
        "log, long poll, KiB": 48,
        "log, 500 long polls, % of a core": 15,
    },
    "e2e/log/test_log_front.py::test_slow_readers_use_bounded_memory_and_are_closed": {
        # unsent_bytes_max, one answer more while it is built, and what the heap keeps.
        "log, 40 slow readers, MiB": 32 + 6 * 8,
        "log, 40 slow readers, longest wait of others, s": 6,
    },
    "e2e/log/test_log_front.py::test_large_first_requests_share_an_eighth_of_the_incoming_buffer": {
        "log, 100 large first requests, MiB": 4 + 100 / 16 + 10
    },
    "e2e/log/test_log_fuzz.py::test_corrupted_requests_cause_no_internal_error_and_do_not_block_other_clients": {
        "log, damaged requests, MiB": 48,
        "log, damaged requests, longest wait of others, s": 5,
    },
    "e2e/log/test_log_fuzz.py::test_metadata_request_with_huge_array_is_deduplicated_or_rejected": {
        "log, largest requests and a round trip, s": 10
    },
    "e2e/log/test_log_fuzz.py::test_join_group_is_rejected_beyond_64_mib_of_member_metadata": {
        "log, 64 MiB of group metadata, MiB": 64 + 24
    },
    "e2e/log/test_log_partitions.py::test_log_with_1000_partitions_serves_every_record_before_and_after_sigkill": {
        "log, creating 1,000 partitions, longest wait of others, s": 3
    },
    "e2e/certificates/test_log_tls.py::test_many_tls_connections_stay_open_and_are_served": {
        "log, idle TLS connection, KiB": 100
    },
    "e2e/kafka/test_kafka_client.py::test_group_member_leaks_no_errors_while_the_log_is_paused_and_then_rejoins": {
        "group member without its log for 4 s, CPU, s": 2
    },
    "e2e/lake/test_lake_transfers.py::test_stalled_lease_holder_is_replaced_and_fenced_without_duplicates": {
        "lake applier away, hand-over, s": 10
    },
    "e2e/stack/test_up.py::test_up_writes_rows_reports_status_stops_on_ctrl_c_and_resumes_on_the_same_ports": {
        "up, Ctrl-C to exit, s": 20
    },
    "faults/test_brokers.py::test_devices_fail_over_from_a_killed_broker_and_return_with_each_row_landing_once": {
        # Twice broker_failback_s and a margin. The 30 s cool-down of a failed broker must not delay the return.
        "devices back at a restarted broker, s": 13
    },
    "faults/test_calls.py::test_routed_calls_succeed_more_often_than_direct_calls_while_devices_fail": {
        "safe calls without a result, %": 1,
        "once calls without a result, %": 1,
        "safe calls with an unknown outcome, %": 0.1,
        "once calls with an unknown outcome, %": 0.5,
        "calls, latest answer or run after the timeout, s": 1,
    },
    "faults/test_back_pressure.py::test_worker_buffer_stays_bounded_and_all_rows_land_after_the_lake_refuses_writes": {
        f"back pressure, {name}, PSS, MiB": limit for name, limit in BOUNDS_MIB.items()
    },
}
"""For each test, the measurements that it records and their upper limits."""


class Recorder:
    """A pytest plugin that collects the values that tests record."""

    def __init__(self) -> None:
        self.values: dict[str, list[float]] = defaultdict(list)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Keep the values of a finished test."""
        if report.when == "call":
            for name, value in report.user_properties:
                self.values[name].append(float(str(value)))


def main() -> int:
    """Run the chosen tests, and print each measurement beside its limit."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", help="measure only what has one of these words in its name")
    words = parser.parse_args().words or [""]
    chosen = {test: limits for test, limits in LIMITS.items() if any(word in name for word in words for name in limits)}
    if not chosen:
        parser.error(f"no measurement has {' or '.join(words)} in its name; see LIMITS in {Path(__file__).name}")
    recorder = Recorder()
    failed = pytest.main(["-q", *(f"{ROOT}/tests/{test}" for test in chosen)], plugins=[recorder]) != pytest.ExitCode.OK
    print(row("measurement", "highest", "limit", ""), "|---|---|---|---|", sep="\n")
    for limits in chosen.values():
        for name, limit in limits.items():
            highest = max(recorder.values[name], default=None)
            if highest is None:
                problem = "missing"
            elif highest > limit:
                problem = "above the limit"
            else:
                problem = ""
            failed = failed or bool(problem)
            print(row(name, "-" if highest is None else highest, limit, problem))
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
