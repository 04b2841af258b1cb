"""Send the values of controls through the HTTP gateway and to MQTT brokers.

Guarantees: an attempt is refused only if nothing has left. With several brokers, it is done once one has the command,
since a device is connected to only one. The others still get it until its deadline, or until a newer one comes.

Limits: _CALLS_MAX calls and _RUN_CHECKS_MAX run checks are in progress, and the rest wait. Each broker has one thread.
"""

import logging
import threading
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import replace
from pathlib import Path

from edgewater.errors import EdgewaterError, StopError, redact_url
from edgewater.protocol.mqtt_url import MqttAddress, parse_broker_urls, parse_mqtt_url
from edgewater.status.brokers import MqttStatus
from edgewater.status.decoding import load_status
from edgewater.system.clock import Clock
from edgewater.system.network.listen_addresses import client_host
from edgewater.system.shared_files.last_good_files import locate
from edgewater_server.alarms.calls.attempt import TIME_LEFT_S_MIN, CallAttempt, RunCheck, read_run, send_call
from edgewater_server.alarms.definition.config_types import Receiver, sanitize_field
from edgewater_server.alarms.definition.controls import Control, ControlValue
from edgewater_server.alarms.definition.rules_file import RulesFile
from edgewater_server.fleet.gateway.call_rules import CallRule, find_call_rule
from edgewater_server.stack_files.configuration import StackConfig
from stream_jobs.ingest.mqtt_client.host_brokers import list_brokers

from .publisher import BrokerPublisher, Command
from .transport import INTERNAL_ERROR, RunResult, SendOutcome, SendResult

_log = logging.getLogger("edgewater.alarms")

_CALLS_MAX = 64
_RUN_CHECKS_MAX = 16
"""Checks have threads of their own, so that those of offline devices delay no command."""
_STOPPING = "the alarm service is stopping"


class NetworkTransport:
    """The `ControlTransport` of the stack in `directory`. Only one thread may use it."""

    def __init__(self, directory: Path, rules_file: RulesFile, clock: Clock) -> None:
        self._directory = directory
        self._rules_file = rules_file
        self._clock = clock
        self._calls = _ThreadPool(_CALLS_MAX, SendResult(SendOutcome.UNKNOWN, INTERNAL_ERROR))
        self._run_checks = _ThreadPool(_RUN_CHECKS_MAX, RunResult(error=INTERNAL_ERROR))
        self._publishers: dict[tuple[str, ...], BrokerPublisher] = {}
        self._bridge_brokers: tuple[list[str], str] | None = None

    def start_send(self, control: Control, device: str, value: ControlValue, deadline_s: float) -> Future[SendResult]:
        try:
            payload = control.build_payload(value)
            if control.call:
                return self._start_call(control, device, payload, deadline_s)
            publishers = self._list_publishers(control)
        except (EdgewaterError, OSError) as error:
            refusal: Future[SendResult] = Future()
            refusal.set_result(SendResult(SendOutcome.REFUSED, str(error)))
            return refusal

        results = _BrokerResults(len(publishers))
        command = Command(
            target=(control.name, device),
            topic=control.build_topic(device),
            payload=payload,
            deadline_s=deadline_s,
            finish=results.add,
        )
        for publisher in publishers:
            publisher.add(command)
        return results.future

    def start_run_check(self, control: Control, device: str) -> Future[RunResult]:
        check = RunCheck(
            path=f"/runs/{device}/{control.function}",
            identity=_get_identity(control),
            timeout_s=self._get_timeout_s(control, device),
        )
        return self._run_checks.submit(lambda: read_run(self._directory, check))

    def close(self) -> None:
        self._calls.drop_waiting(SendResult(SendOutcome.REFUSED, _STOPPING))
        self._run_checks.drop_waiting(RunResult(error=_STOPPING))
        for publisher in self._publishers.values():
            publisher.drop_waiting()

    def _get_timeout_s(self, control: Control, device: str) -> float:
        """Without a rule the default applies. It is the gateway that refuses such a call."""
        rule = find_call_rule(self._rules_file.rules.call_rules, control.caller, control.function, device)
        return (rule or CallRule()).timeout_s

    def _start_call(self, control: Control, device: str, payload: bytes, deadline_s: float) -> Future[SendResult]:
        attempt = CallAttempt(
            path=f"/d/{device}/f/{control.call}",
            arguments=payload.decode(),
            identity=_get_identity(control),
            timeout_s=self._get_timeout_s(control, device),
            expires_s=deadline_s,
        )
        return self._calls.submit(lambda: self._call(attempt, f"{control.function} on {device}"))

    def _call(self, attempt: CallAttempt, subject: str) -> SendResult:
        if attempt.expires_s - self._clock.monotonic_s() < TIME_LEFT_S_MIN:
            return SendResult(SendOutcome.REFUSED, "too many other calls were waiting for their devices")

        result = send_call(self._directory, attempt, self._clock)
        if result.outcome == "done":
            return SendResult(SendOutcome.DONE, run=result.run)

        detail = sanitize_field(result.detail)
        if result.outcome == "failed":
            detail = f"{subject} failed with status {result.status}: {detail or 'it gave no reason'}"
        outcome = SendOutcome.REFUSED if result.outcome == "refused" else SendOutcome.UNKNOWN
        return SendResult(outcome, detail or f"the gateway responded with status {result.status}", result.run)

    def _list_publishers(self, control: Control) -> list[BrokerPublisher]:
        if control.server:
            brokers = [(control.broker, f"the broker {redact_url(control.server)}")]
        else:
            brokers = self._list_stack_brokers(control.broker)

        # Only a busy publisher has an order to keep. Forgetting the others bounds their number across edits.
        self._publishers = {key: publisher for key, publisher in self._publishers.items() if publisher.is_busy}
        publishers = []
        for broker, name in brokers:
            key = broker.server, broker.user, broker.password, broker.ca_file, broker.identity
            publishers.append(self._publishers.setdefault(key, BrokerPublisher(broker, name, self._clock)))
        return publishers

    def _list_stack_brokers(self, template: Receiver) -> list[tuple[Receiver, str]]:
        """Return the broker of `up`, those that the bridge also subscribes to, and those of the other hosts."""
        urls, identity = self._read_bridge_brokers()
        own = load_status(self._directory / "run", "mqtt", MqttStatus)
        if own is not None and own.is_writer_alive() and (own.local_port or own.port):
            host = "127.0.0.1" if own.local_port else client_host(own.host)
            urls = [str(MqttAddress(host, own.local_port or own.port)), *urls]

        brokers = []
        # Each host has a certificate for the gateway, which is the service that sends commands to devices.
        for target in list_brokers([*dict.fromkeys(urls)], identity, "gateway"):
            address = parse_mqtt_url(target.url)
            broker = replace(template, server=target.url, identity=target.identity if address.tls else "")
            name = f"of host {target.host}" if target.is_on_other_host else redact_url(target.url)
            brokers.append((broker, f"the broker {name}"))
        if not brokers:
            raise StopError(f"no MQTT broker runs in {self._directory}; start `edgewater up`, or name one with server")
        return brokers

    def _read_bridge_brokers(self) -> tuple[list[str], str]:
        """Return their URLs and the bridge's identity. As for the bridge, an edit applies only after a restart."""
        if self._bridge_brokers is None:
            configuration = StackConfig(locate(self._rules_file.file))
            urls = [url for text in configuration.extra_brokers for url in parse_broker_urls(text)]
            self._bridge_brokers = urls, str(configuration.get_value("bridge", "identity") or "")
        return self._bridge_brokers


def _get_identity(control: Control) -> Path | None:
    return Path(control.identity) if control.identity else None


class _BrokerResults:
    """Combines the results of `count` brokers for one command."""

    def __init__(self, count: int) -> None:
        self.future: Future[SendResult] = Future()
        self._count = count
        self._results: list[SendResult] = []
        self._lock = threading.Lock()

    def add(self, result: SendResult) -> None:
        with self._lock:
            self._results.append(result)
            if self.future.done():
                return
            if result.outcome is SendOutcome.DONE:
                self.future.set_result(result)
            elif len(self._results) == self._count:
                self.future.set_result(_combine_failures(self._results))


def _combine_failures(results: Sequence[SendResult]) -> SendResult:
    is_refused = all(result.outcome is SendOutcome.REFUSED for result in results)
    reason = "; ".join(sorted(result.reason for result in results))
    return SendResult(SendOutcome.REFUSED if is_refused else SendOutcome.UNKNOWN, reason)


class _ThreadPool[Result]:
    """Runs tasks in order on at most `size` threads. Unlike those of ThreadPoolExecutor, they do not delay the exit.

    A task that raises has the result `failure`.
    """

    def __init__(self, size: int, failure: Result) -> None:
        self._free = size
        self._failure = failure
        self._lock = threading.Lock()
        self._waiting = deque[tuple[Callable[[], Result], Future[Result]]]()

    def submit(self, task: Callable[[], Result]) -> Future[Result]:
        future: Future[Result] = Future()
        with self._lock:
            self._waiting.append((task, future))
            if self._free:
                threading.Thread(target=self._run, name="control-call", daemon=True).start()
                self._free -= 1
        return future

    def drop_waiting(self, result: Result) -> None:
        with self._lock:
            while self._waiting:
                self._waiting.popleft()[1].set_result(result)

    def _run(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._free += 1
                    return
                task, future = self._waiting.popleft()

            try:
                result = task()
            except Exception:  # noqa: BLE001 - the loop waits for each future
                _log.exception("a control's request to the gateway has failed")
                result = self._failure
            future.set_result(result)
