"""Tell the server why the agent exits, without the spool or the uplink, either of which may be the reason.

A service restarts its agent every few seconds, and each report costs a TLS handshake. So the wait doubles with each
attempt, from FIRST_WAIT_S to WAIT_MAX_S. The waits start again after a run that ends well or lasts for RECOVERED_S.

Limits: the wait is kept in the run folder, and ends with a reboot. If it cannot be stored, nothing is sent.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from edgewater.errors import EdgewaterError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.fixed_phrases import format_exit_problem
from edgewater.protocol.health_reports import encode_report, make_report
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints, parse_mqtt_url
from edgewater.system.error_messages import explain_error
from edgewater.system.shared_files.last_good_files import is_under_up

from .broker_probe import is_accepted
from .enrollment.standby_brokers import StandbyBrokers
from .settings import AgentSettings, resolve_device_name
from .spool.errors import SpoolLockedError
from .uplink.health_reports import REPORT_INTERVAL_S, find_agent_version

FIRST_WAIT_S = 60.0
WAIT_MAX_S = 86_400.0
RECOVERED_S = 3600.0
_ATTEMPT_FILE = "exit-report"

log = logging.getLogger("edgewater.agent")


class _Attempt(msgspec.Struct):
    """The last attempt to report. `at_s` is monotonic time, which all processes share until a reboot."""

    at_s: float
    wait_s: float


def should_report_exits(settings: AgentSettings) -> bool:
    """Return False if somebody sees the error anyway: a person who runs the agent without a run folder, or `up`."""
    return bool(settings.run_dir) and not is_under_up()


@contextmanager
def reporting_exit(settings: AgentSettings) -> Iterator[None]:
    """Tell the server of an error that ends the block, and raise it again."""
    if not should_report_exits(settings):
        yield
        return

    started_s = time.monotonic()
    try:
        yield
    except SpoolLockedError:
        raise  # The agent that has the spool reports for this device.
    except Exception as error:
        report_exit(settings, error, started_s, time.monotonic())
        raise
    forget_exits(settings)


def describe_exit(error: Exception) -> str:
    """Return the message that the command prints for `error`, in one line."""
    explanation = explain_error(error)
    text = f"internal error: {type(error).__name__}: {error}" if explanation is None else explanation[0]
    return " ".join(text.split()).encode(errors="replace").decode()  # A path may be invalid UTF-8.


def report_exit(settings: AgentSettings, error: Exception, started_s: float, now_s: float) -> None:
    """Send an exit report to the first broker that takes it, if one is due. Failures are only logged."""
    if now_s - started_s >= RECOVERED_S:
        forget_exits(settings)

    try:
        if _start_attempt(Path(settings.run_dir, _ATTEMPT_FILE), now_s):
            # The server's list of devices shows only the start of the text, which the spool's path would fill.
            _send_report(settings, describe_exit(error).replace(f" {settings.dir}/", " "))
    except (OSError, EdgewaterError) as failure:
        log.info("the server cannot be told why the agent exits: %s", failure)


def forget_exits(settings: AgentSettings) -> None:
    """Let the next exit be reported at once."""
    try:
        Path(settings.run_dir, _ATTEMPT_FILE).unlink(missing_ok=True)
    except OSError as error:
        log.info("the wait between exit reports cannot be reset: %s", error)


def _start_attempt(path: Path, now_s: float) -> bool:
    """Return False during the last attempt's wait. Otherwise store the next wait, or raise OSError."""
    try:
        last = msgspec.json.decode(path.read_bytes(), type=prepare_type(_Attempt))
    except (FileNotFoundError, *DECODE_ERRORS):
        last = _Attempt(now_s, wait_s=0.0)
    if last.at_s <= now_s < last.at_s + last.wait_s:
        return False

    wait_s = min(max(2 * last.wait_s, FIRST_WAIT_S), WAIT_MAX_S)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(msgspec.json.encode(_Attempt(now_s, wait_s)))
    return True


def _send_report(settings: AgentSettings, reason: str) -> None:
    device = resolve_device_name(settings)
    report = make_report(
        time_us=time.time_ns() // 1000,
        backlog_batches=0,
        backlog_bytes=0,
        rows_dropped=0,
        problem=format_exit_problem(reason),
        interval_s=settings.send_interval_s or REPORT_INTERVAL_S,
        agent_version=find_agent_version(),
    )

    standbys = StandbyBrokers(settings)
    standbys.poll()
    urls = [endpoint.url for endpoint in parse_mqtt_endpoints(settings.mqtt, "mqtt")]
    # systemd may end the process before a broker has timed out, and the reason must be in the log by then.
    log.info("telling the server that %s", report.problem)
    for address in map(parse_mqtt_url, (*urls, *standbys.urls)):
        try:
            if is_accepted(address, settings, device, encode_report(report)):
                return
        except (OSError, ValueError, EdgewaterError) as failure:
            log.info("%s cannot be told why the agent exits: %s", address.host_and_port, failure)
