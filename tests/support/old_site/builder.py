"""Take the product through the site's history on a manual clock, without processes or a network.

The real importer, worker, engines, alarm service and maintenance run in strides, which get shorter towards the
end. The message log is a list, which ends as a drained log does, so `up` starts a new one and reports no gap.
"""

import contextlib
import json
from collections import deque
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.delivery.delivery_queue import DeliveryAttempt, NotificationSender
from edgewater_server.alarms.service import AlarmService
from edgewater_server.console.dashboards.document import decode_dashboard
from edgewater_server.console.dashboards.store import create_dashboard
from edgewater_server.console.users import set_password
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.devices.unknown_gaps import DRAINED, FOLLOWED_LOG
from lake.maintenance.scheduler import Maintenance
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.jobs.loader import load_job
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from tests.support.data.keyed_steps import catch_up
from tests.support.fakes.import_harness import ImportHarness
from tests.support.fakes.ingest_status import build_ingest_status
from tests.support.old_site import project
from tests.support.old_site.senders import Message, list_messages, write_logger_file
from tests.support.old_site.site import OldSite
from tests.support.old_site.truth import DAY, HOT_AGES, IMPORTED, ZONE, Truth

_LONG_STRIDE_DAYS = 180
_CLEAN_UP_AGE = 0.1
"""A stride this many days before the end lets the last one free the space of expired rows."""
_RETENTION_S = {table: int(age.total_seconds()) for table, age in project.RETENTION.items()}
_ALARM_PASSES = 2


def build_site(folder: Path, *, days: int = 400, interval_s: int = 5400, seed: int = 0) -> OldSite:
    """Create the project in `folder`, with a history that ends now. Each series has a value every `interval_s`."""
    truth = Truth(datetime.now(UTC).replace(microsecond=0), days, timedelta(seconds=interval_s), seed)
    project.write_project(folder, truth.tariff_day)
    # An excursion is announced only within a day, so a stride ends after each.
    ages = {days - 3, *range(_LONG_STRIDE_DAYS, days, _LONG_STRIDE_DAYS), *HOT_AGES, _CLEAN_UP_AGE}

    server = _Server(folder, truth)
    with server.lake, contextlib.chdir(folder):  # File receivers write to the current folder.
        dashboards = server.set_up()
        for age in sorted((age for age in ages if age < days), reverse=True):
            server.run_until(truth.end - age * DAY)
        server.lake.write({}, [server.lake.snapshot().progress.update_state(*FOLLOWED_LOG, DRAINED.encode())])

    site = OldSite(folder, truth, dashboards)
    _add_users(site.data)
    return site


def _add_users(data: Path) -> None:
    set_password(data, project.EDITOR, project.PASSWORD)
    set_password(data, project.VIEWER, project.PASSWORD, "look")
    for customer in project.CUSTOMERS:
        set_password(data, customer, project.PASSWORD, devices=f"site={customer}")


class _Server(ImportHarness):
    """The services of `up`. Each starts anew for a stride, while the lake stays open, which counts as uptime."""

    def __init__(self, folder: Path, truth: Truth) -> None:
        self._folder, self._truth = folder, truth
        super().__init__(folder / "edgewater-data")
        self._own_jobs = [load_job(folder / name, ZONE.key) for name in project.JOB_FILES]
        self.jobs += [job for job in self._own_jobs if job.steps]
        self._messages = deque(list_messages(truth))
        self._files = deque(truth.select(device) for device in IMPORTED)

    def _create_lake(self) -> None:
        self.clock = ManualClock(datetime_to_us(self._truth.start))
        self.lake = open_commits(self.directory / "lake", create=True, clock=self.clock)

    def set_up(self) -> dict[str, str]:
        """Store the registry and the dashboards, and return the ids of the dashboards."""
        (self.directory / "run").mkdir()
        update_registry(self.lake, project.REGISTRY, self._truth.start)
        documents = [decode_dashboard(json.dumps(document)) for document in project.DASHBOARDS]
        stored = [create_dashboard(self.lake, document, project.EDITOR, self._truth.start) for document in documents]
        self._register_jobs()
        self._run_alarms()
        return {dashboard.name: dashboard.id for dashboard in stored}

    def run_until(self, moment: datetime) -> None:
        self.clock.advance((moment - read_utc(self.clock)).total_seconds())
        while self._messages and self._messages[0].received_at <= moment:
            self._receive(self._messages.popleft())
        self.run_worker()

        while self._files and self._files[0][0].received_at <= moment:
            self.run_import(write_logger_file(self._folder, self._files.popleft()), device="", project_zone=ZONE.key)
            self.run_worker()

        self._run_jobs(moment)
        self._run_alarms()
        maintenance = Maintenance(self.lake, _RETENTION_S)
        while maintenance.step():
            pass

    def _receive(self, message: Message) -> None:
        received_ms = datetime_to_us(message.received_at) // 1000
        self._log.append(ConsumedRecord(0, len(self._log), received_ms, message.content))

    def _register_jobs(self) -> None:
        for job in self._own_jobs:
            register_job(self.lake, job, _RETENTION_S, self.clock)

    def _run_jobs(self, watermark: datetime) -> None:
        catch_up(SqlEngine(self.lake, self.clock, lambda _: watermark, _RETENTION_S))
        for job in self._own_jobs:
            if job.stateful_steps:
                engine = StepEngine(self.lake, self.clock, LocalRunner(job), lambda _: watermark, _RETENTION_S)
                catch_up(engine)
                engine.close()

    def _run_alarms(self) -> None:
        service = AlarmService(
            self._folder / "edgewater.toml",
            self.directory,
            self.lake,
            clock=self.clock,
            read_status=self._read_status,
            sender=NotificationSender(self.clock, DeliveryAttempt.run),
        )
        for _ in range(_ALARM_PASSES):
            service.run_once()
        service.close()

    def _read_status(self, _needs_devices: bool) -> Any:
        now_s = self.clock.time_us() / 1e6
        return build_ingest_status(now_s, {device: now_s for device in self._truth.devices if device not in IMPORTED})
