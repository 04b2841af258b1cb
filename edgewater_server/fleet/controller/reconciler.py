"""Bring devices to their desired state: answer their messages, push changes, and advance the rollouts.

This module has no network code. `send` publishes to a device through the broker with the given index.

Guarantees: the cost of a message does not depend on the number of devices. Rollouts wait while it is unknown which
devices are online or what the registry says.

Limits: advancing the rollouts takes at most a tenth of the time, so a large fleet's verdicts count later. Changes
are pushed to _PUSHES_PER_TICK devices at a time, and a new release only as fast as it is downloaded.
"""

import logging
import math
import random
from collections import deque
from collections.abc import Callable

from msgspec.structs import replace

from edgewater.errors import LimitError, RejectError, RetryError, quote_value
from edgewater.protocol import deployments as protocol
from edgewater.protocol.deployments import ChunkRequest, DesiredDeployment, DesiredState, Report, ReportRequest
from edgewater.system.pacing import compute_period_s

from .devices import CONFIRM_S, Device
from .downloads import Downloads
from .fleet import Fleet
from .plans import Assignment, DevicePlan

_RESEND_S = 2.0
"""The same state is not sent more often than this, so a device that refuses it causes no loop."""
_ADVANCE_S = 5.0
_SCAN_S = 3.0
_PUSHES_PER_TICK = 500
_SAVE_CHANGED_S = 2.0
_SAVE_SEEN_S = 600.0
_COLLECT_S = 6 * 3600.0
_WARNING_S = 60.0

log = logging.getLogger("edgewater.controller")


def _is_behind(device: Device, plan: DevicePlan) -> bool:
    # A device that was sent another state may have accepted it since its last report.
    was_sent_another = device.sent[1] == device.report.nonce and device.sent[0] != plan.state_id
    return device.report.state_id != plan.state_id or was_sent_another


class Reconciler:
    """Call `on_connect` and `on_message` for each broker's events, and `tick` a few times a second."""

    def __init__(self, fleet: Fleet, send: Callable[[int, str, bytes], None], generator: random.Random) -> None:
        self._fleet = fleet
        self._send = send
        self._generator = generator
        self.downloads = Downloads(fleet.store.files, generator)
        self.store_problem = ""
        self._pushed_generation = -1
        self._unpushed = deque[str]()
        self._has_news = self._must_advance = True
        self._advance_at_s = -math.inf
        self._was_settled = False
        self._brokers: set[int] = set()
        self._due_s: dict[str, float] = {}

    def on_connect(self, broker: int) -> None:
        """Ask all devices to report, because they may have done so while the controller was away."""
        self._brokers.add(broker)
        self._fleet.devices.await_reports(broker, self._fleet.clock.monotonic_s())
        for name in self._fleet.devices.by_name:
            self._ask_for_report(broker, name)

    def on_message(self, broker: int, topic: str, payload: bytes) -> None:
        """Handle a message from a device. Its name can be trusted, because brokers let it publish only under that."""
        if not payload:
            return  # `agent doctor` tests the broker's rules with an empty message.
        try:
            name = protocol.device_of_reported_topic(topic)
            message = protocol.decode_from_device(payload)
        except RejectError as error:
            if self._is_due("warning", _WARNING_S):
                log.warning("ignored a message on %s: %s", quote_value(topic), quote_value(str(error)))
            return
        if isinstance(message, ChunkRequest):
            self._answer_request(broker, name, message)
        else:
            self._answer_report(broker, name, message)

    def _ask_for_report(self, broker: int, name: str) -> None:
        self._send(broker, protocol.desired_topic(name), protocol.encode(ReportRequest()))

    def _answer_request(self, broker: int, name: str, request: ChunkRequest) -> None:
        fleet = self._fleet
        if (device := fleet.devices.by_name.get(name)) is None:
            self._ask_for_report(broker, name)
        elif fleet.registry is not None:
            answer = self.downloads.answer(name, fleet.get_plan(device), request, fleet.clock.monotonic_s())
            self._send(broker, protocol.desired_topic(name), protocol.encode(answer))

    def _answer_report(self, broker: int, name: str, report: Report) -> None:
        fleet = self._fleet
        needs_receipt = bool(report.certificate and report.certificate_id)
        if report.certificate_id and not report.certificate:
            device = fleet.devices.by_name.get(name)
            if device is None or device.report.certificate_id != report.certificate_id:
                self._ask_for_report(broker, name)
                return
            # Revocation and secrets depend on the certificate that a short report leaves out.
            stored = device.report
            report = replace(
                report,
                certificate=stored.certificate,
                platform=stored.platform,
                send_interval_s=stored.send_interval_s,
                origins=stored.origins,
                accepts_upgrades=stored.accepts_upgrades,
            )

        if fleet.has_left(name, report.certificate, fleet.get_now()):
            return
        try:
            self._has_news |= fleet.record_report(name, report, broker)
        except LimitError as error:
            if self._is_due("full", _WARNING_S):
                log.warning("ignored the report of %s: %s", name, error)
            return

        if needs_receipt:
            receipt = protocol.CertificateReceipt(report.certificate_id)
            self._send(broker, protocol.desired_topic(name), protocol.encode(receipt))
        if report.stopping or all(entry.state != protocol.DOWNLOADING for entry in report.deployments):
            self.downloads.finish(name)
        if fleet.registry is not None and not report.stopping:
            self._send_state_if_behind(fleet.devices.by_name[name])

    def _send_state_if_behind(self, device: Device) -> bool:
        """Return False if the state is held back, because too many devices wait for their downloads."""
        fleet = self._fleet
        nonce = device.report.nonce
        plan = fleet.get_plan(device)
        now_s = fleet.clock.monotonic_s()
        if device.broker is None or not _is_behind(device, plan):
            return True
        if device.sent == (plan.state_id, nonce) and now_s < device.sent_s + _RESEND_S:
            return True
        if self._has_only_new_releases(device, plan) and not self.downloads.admit(device.name, now_s):
            return False
        self._send_state(device, device.broker, plan)
        return True

    def _has_only_new_releases(self, device: Device, plan: DevicePlan) -> bool:
        """Return True if every change needs a download. Values, removals and rollbacks must not wait for downloads."""
        if device.report.deployments and not device.report.state_id:
            return False  # An agent that has just been upgraded needs the answer to pass its trial.

        has_change = False
        for name, assignment in plan.assignments.items():
            report = device.get_deployment(name)
            if name in plan.withheld or (report is not None and report.revision == assignment.revision):
                continue
            deployment = self._fleet.deployments[name]
            index = deployment.get_index_with(deployment.list_started(device.name))
            rule = index.find_code_rule(device.name, self._fleet.require_registry().get_values(device.name))
            if rule is None or assignment.content is None or deployment.revisions[assignment.revision].is_rollback:
                return False
            if report is not None and rule.revision <= report.revision:
                return False
            has_change = True
        return has_change

    def _send_state(self, device: Device, broker: int, plan: DevicePlan) -> None:
        fleet = self._fleet
        nonce = device.report.nonce
        now_s = fleet.clock.monotonic_s()
        entries = [
            self._build_entry(device, name, assignment)
            for name, assignment in plan.assignments.items()
            if name not in plan.withheld
        ]
        try:
            state = protocol.encode(DesiredState(plan.state_id, tuple(entries)))
            payload = protocol.encode(fleet.signer.sign(device.name, nonce, state))
        except RejectError as error:
            if self._is_due("warning", _WARNING_S):
                log.warning("the desired state of %s cannot be sent: %s", device.name, error)
            return

        if device.sent != (plan.state_id, nonce):
            device.ask_at_s = min(device.ask_at_s, now_s + CONFIRM_S)
        device.sent = (plan.state_id, nonce)
        device.sent_s = now_s
        self._send(broker, protocol.desired_topic(device.name), payload)

    def _build_entry(self, device: Device, name: str, assignment: Assignment) -> DesiredDeployment:
        if (content := assignment.content) is None:
            return DesiredDeployment(name, assignment.revision, None)

        secrets = b""
        if content.secrets:
            secrets = self._fleet.signer.encrypt(device.report.certificate, protocol.encode_secrets(content.secrets))

        deployment = self._fleet.deployments[name]
        index = deployment.get_index_with(deployment.list_started(device.name))
        origins = index.find_origins(device.name, self._fleet.require_registry().get_values(device.name))
        return DesiredDeployment(
            name,
            assignment.revision,
            content.release,
            content.config,
            secrets,
            assignment.trial,
            assignment.attempt,
            origins,
        )

    def tick(self, *, is_connected: bool, is_registry_current: bool) -> bool:
        """Do what is due. Return True if the state of a rollout or of a device may have changed."""
        fleet = self._fleet
        now_s = fleet.clock.monotonic_s()
        is_settled = is_connected and fleet.devices.is_settled(now_s)
        is_scan_due = self._is_due("scan", min(_SCAN_S, fleet.devices.offline_after_s / 10))
        # A rollout must not draw a device that has been silent since before it was known which are online.
        if is_settled and (is_scan_due or not self._was_settled):
            self._has_news |= fleet.devices.mark_silent_offline(now_s)
        self._was_settled = is_settled

        has_news = self._has_news or self._pushed_generation != fleet.generation
        self._must_advance |= self._is_due("advance", _ADVANCE_S) or has_news
        self._has_news = False
        try:
            if self._must_advance and is_settled and is_registry_current and fleet.registry is not None:
                has_news |= self._advance_rollouts(now_s)
            if self._is_due("save", _SAVE_CHANGED_S):
                fleet.save_devices(with_seen=self._is_due("save seen", _SAVE_SEEN_S))
                self.store_problem = ""
        except RetryError as error:
            self.store_problem = str(error)

        self._push_changes()
        if is_scan_due:
            self._ask_overdue_devices(now_s)
        if self._is_due("collect", _COLLECT_S):
            try:
                fleet.collect_files()
            except (RejectError, OSError) as error:
                log.warning("unused files cannot be deleted: %s", error)
        return has_news

    def _advance_rollouts(self, now_s: float) -> bool:
        """Advance the rollouts unless the last time took too long. Return True if one has changed."""
        if now_s < self._advance_at_s:
            return False
        fleet = self._fleet
        before = list(fleet.deployments.values())
        self._must_advance = False
        fleet.advance_rollouts(self._generator)
        self._advance_at_s = now_s + compute_period_s(fleet.clock.monotonic_s() - now_s)
        return before != list(fleet.deployments.values())

    def _ask_overdue_devices(self, now_s: float) -> None:
        for device in self._fleet.devices.take_due_for_asking(now_s):
            for broker in self._brokers:  # It may have moved to another one.
                self._ask_for_report(broker, device.name)

    def _push_changes(self) -> None:
        fleet = self._fleet
        if fleet.registry is None:
            return
        devices = fleet.devices.by_name
        if self._pushed_generation != fleet.generation:
            self._pushed_generation = fleet.generation
            self._has_news = True
            self._unpushed = deque(name for name, device in devices.items() if self._needs_push(device))
        for _ in range(min(len(self._unpushed), _PUSHES_PER_TICK)):
            device = devices.get(self._unpushed.popleft())
            if device is not None and self._needs_push(device) and not self._send_state_if_behind(device):
                self._unpushed.append(device.name)

    def _needs_push(self, device: Device) -> bool:
        if not device.online:
            return False
        plan = self._fleet.get_plan(device)
        return device.sent != (plan.state_id, device.report.nonce) and _is_behind(device, plan)

    def _is_due(self, task: str, interval_s: float) -> bool:
        now_s = self._fleet.clock.monotonic_s()
        if is_due := now_s >= self._due_s.get(task, -math.inf):
            self._due_s[task] = now_s + interval_s
        return is_due
