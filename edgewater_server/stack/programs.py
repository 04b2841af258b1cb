"""Start the user's function and job files under `edgewater up`, and follow the list of them in `[project]`.

Each job file has its own workers. All function files share an agent, which restarts when their list changes.

Guarantees: removing a job from the list only stops its worker. Its tables, state and place in the log are kept.
Limits: `up` waits SLOW_LOAD_S for its job files to load. It then reports them and goes on.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import EdgewaterError, StopError
from edgewater.settings.project import read_project_files
from edgewater.status.agent import AgentStatus
from edgewater.status.base import Status
from stream_jobs.jobs.file_detection import detect_file_kinds

from .auto_reload import AutoReloader
from .event_labels import WARNING
from .hosts.project_follower import ProjectFollower
from .job_processes import JobProcesses
from .kept_versions import KeptVersions
from .loaded_items import wait_for_functions
from .log_partitions import LogPartitions
from .stack import START_TIMEOUT_S, Stack
from .up_options import UpOptions, name_job_workers
from .watched_files import (
    SLOW_LOAD_S,
    FunctionFile,
    Program,
    Version,
    WatchedFile,
    list_functions,
    read_program,
)

DRAIN_TIMEOUT_S = 2.0


class AgentPlan(NamedTuple):
    """How to run the agents. Without a device, the function files are left to another host.

    `prepare` is called with the function files for the first start, and returns the port.
    """

    options_by_device: Mapping[str, Sequence[str]]
    http_host: str
    has_builtins: bool
    prepare: Callable[[Sequence[Path]], int]


class Programs:
    """The function and job files that run now, and their services."""

    def __init__(
        self,
        options: UpOptions,
        stack: Stack,
        reloader: AutoReloader,
        agents: AgentPlan,
        report: Callable[[str], None],
        kept: KeptVersions | None = None,
    ) -> None:
        """With `kept`, a broken file starts from its last good version, and no failure ends the start."""
        self._kept = kept
        self._options = options
        self._stack = stack
        self._supervisor = stack.supervisor
        self._reloader = reloader
        self._plan = agents
        self._report = report
        self._partitions = LogPartitions(stack, report)
        self._agent_names = [f"agent-{device}" for device in agents.options_by_device]
        self._listed = (
            *(Program("function", file) for file in options.functions),
            *(Program("job", file) for file in options.jobs),
        )
        self._project = ProjectFollower(stack, reloader.list_running_versions, report)
        self._files: dict[Program, WatchedFile] = {}
        self._removed: dict[Program, Version] = {}
        """The last good versions that a rollback of the list needs, since the files may have been renamed."""
        self.http_port: int | None = None
        self._start_error = ""
        self._restarted_agents: list[str] = []
        self._earlier_failures: set[str] = set()

    @property
    def agents(self) -> list[str]:
        """The names of the agents that have been started."""
        return [name for name in self._agent_names if name in self._supervisor.services]

    @property
    def job_workers(self) -> list[str]:
        """The name of the worker of each job file that is neither switched off nor held back."""
        return [file.services[0] for file in self._list_job_files() if not (file.is_switched_off or file.is_held_back)]

    @property
    def held_workers(self) -> list[str]:
        """The name of the worker of each job file that differs from the first host's."""
        return [file.services[0] for file in self._list_job_files() if file.is_held_back]

    def _list_job_files(self) -> list[JobProcesses]:
        return [file for file in self._files.values() if isinstance(file, JobProcesses)]

    # When `up` starts

    def start_jobs(self) -> None:
        """Start the workers, without waiting for them."""
        for file in self._options.jobs:
            self._add(Program("job", file))
        self._project.is_complete = True
        self._follow_project()

    def wait_for_jobs(self) -> None:
        """Wait for the workers, and report those that load slowly. Raise StopError if one fails."""
        deadline_s = time.monotonic() + SLOW_LOAD_S

        def should_go_on() -> bool:
            self._project.update()
            return time.monotonic() > deadline_s or self._stack.is_log_damaged() or not self._project.may_run(file.path)

        for file in self._list_job_files():
            if file.is_switched_off or file.is_held_back:
                continue
            worker = file.services[0]
            if self._kept is None:
                self._supervisor.wait_ready(worker, float("inf"), unless=should_go_on)
            else:
                self._stack.wait_for_optional(worker)
            file.follow_project()
            if notice := file.get_notice():
                self._report(f"{WARNING} {notice}")
            elif worker in self._supervisor.services:
                self._stack.wait_for_log_client(worker, lambda status: status.ready is not False)

    def start_functions(self) -> None:
        """Start the agents if there is a function, and wait until they run. Raise StopError if they cannot."""
        for file in self.list_function_files():
            self._add(Program("function", file))
        for name in self._start_agents():
            if self._kept is not None:
                self._stack.wait_for_optional(name, self._has_agent_settled)
                continue
            wait_for_functions(self._supervisor, name, self._report)
            if not self._stack.configuration.has_external_agent_broker:
                # Wait only for the stack's own broker. An external one may be down, which `status` reports.
                self._supervisor.wait_ready(
                    name, START_TIMEOUT_S, lambda status: isinstance(status, AgentStatus) and status.connected
                )

    def _has_agent_settled(self, status: Status) -> bool:
        if not isinstance(status, AgentStatus):
            return False
        has_tried_all = all(function["version"] or function["last_error"] for function in status.functions)
        return has_tried_all and bool(status.connected or self._stack.configuration.has_external_agent_broker)

    # When the list is saved

    def read_list(self) -> Version:
        """Return the programs that `[project]` lists now, with the versions of those that do not run yet."""
        try:
            entries = read_project_files(self._options.config)
        except EdgewaterError as error:
            return Version({}, error=str(error))

        programs: dict[Program, None] = {}
        added: dict[Program, Version] = {}
        # This is the order of `classify_files`, on which the ports of HTTP functions depend.
        for entry in sorted(entries, key=lambda entry: entry.key == "files"):
            try:
                for program in self._classify(entry.path, entry.key):
                    programs[program] = None
                    if program not in self._listed and self._runs_here(program):
                        added[program] = read_program(program.path)
            except StopError as error:
                # The file is watched all the same, so that the list is tried again when it is saved.
                unusable = {Program("", entry.path): Version({entry.path: None})}
                return Version({}, added=unusable, error=f"{entry.location}: {error}")
        return Version({}, programs=tuple(programs), added=added)

    def _classify(self, path: Path, key: str) -> list[Program]:
        if key != "files":
            return [Program(key.removesuffix("s"), path)]
        # A file that runs keeps its kind, so that a broken save of it does not hold up the settings.
        running = [program for program in self._listed if program.path == path]
        return running or [Program(kind, path) for kind in sorted(detect_file_kinds(path))]

    def apply(self, settings: Version) -> list[str]:
        """Run the programs that `settings` lists instead of the present ones. Return the services that this starts."""
        previous_functions = self.list_function_files()
        functions = list_functions(self._supervisor, self.agents)
        self._earlier_failures = {function["name"] for function in functions if not function["version"]}
        self._listed = settings.programs
        self._start_error = ""
        self._restarted_agents = []

        # Removals come first, because a renamed file has the same job or functions.
        for program in [program for program in self._files if program not in self._listed]:
            self._remove(program)
        previous_workers = self.job_workers
        try:
            for program in self._listed:
                if program not in self._files and self._runs_here(program):
                    self._add(program, settings.added.get(program) or self._removed.get(program))
                    self._report(f"starting {program.kind} file {program.path}")
            if self.list_function_files() != previous_functions:
                self._restarted_agents = self._start_agents()
        except (StopError, OSError) as error:
            self._start_error = str(error)
        return [*(name for name in self.job_workers if name not in previous_workers), *self._restarted_agents]

    def load_error(self) -> str:
        """Return why the list that was last applied does not run, or an empty string."""
        errors = [
            f"function {function['name']}: {function['last_error']}"
            for function in list_functions(self._supervisor, self._restarted_agents)
            if function["last_error"] and not function["version"] and function["name"] not in self._earlier_failures
        ]
        return self._start_error or "; ".join(dict.fromkeys(errors))

    def is_loading(self) -> bool:
        """Return True while the agents have not tried all functions of the list that was last applied."""
        functions = list_functions(self._supervisor, self._restarted_agents)
        return any(not function["version"] and not function["last_error"] for function in functions)

    # Services

    def poll(self) -> None:
        """Start the further processes of the jobs that have just loaded."""
        self._follow_project()
        self._partitions.poll()
        for file in self._list_job_files():
            file.start_others(self._partitions)

    def close(self) -> None:
        self._partitions.close()

    def _follow_project(self) -> None:
        self._project.update()
        for file in self._list_job_files():
            file.follow_project()

    def _add(self, program: Program, version: Version | None = None) -> None:
        """Watch the program's file. Start it if it is a job; functions start with their agents."""
        file: WatchedFile
        if program.kind == "job":
            names = name_job_workers((program.path,) * (len(self._files) + 1))
            taken = {other.services[0] for other in self._list_job_files()}
            worker = next(name for name in names if name not in taken)
            file = JobProcesses(program.path, self._stack, worker, self._project)
        else:
            file = FunctionFile(program.path, self._supervisor, self._agent_names)
        if version is None and self._kept is not None:
            self._watch_possibly_broken(file, self._kept.get(program))
        else:
            self._reloader.watch(file, version)
        self._files[program] = file
        if isinstance(file, JobProcesses):
            file.start()

    def _watch_possibly_broken(self, file: WatchedFile, kept: Version | None) -> None:
        if kept is not None:
            self._reloader.watch_from_kept(file, kept)
            return
        try:
            version = file.read()
        except StopError:
            version = Version({file.path: None})  # Its service reports the error, and is retried.
        self._reloader.watch(file, version)

    def _remove(self, program: Program) -> None:
        file = self._files.pop(program)
        self._removed[program] = self._reloader.unwatch(file)
        if isinstance(file, JobProcesses):
            file.stop()
            self._report(
                f"stopped job file {program.path}; the job and its results are kept (see `edgewater jobs list`)"
            )
        else:
            self._report(f"stopped function file {program.path}")

    def list_function_files(self) -> list[Path]:
        return [program.path for program in self._listed if program.kind == "function" and self._runs_here(program)]

    def _runs_here(self, program: Program) -> bool:
        return program.kind == "job" or bool(self._agent_names)

    def _start_agents(self) -> list[str]:
        """Replace the agents by ones that run the listed functions, and return their names."""
        functions = self.list_function_files()
        for name in self.agents:
            self._supervisor.remove(name)
        if not functions and not self._plan.has_builtins:
            return []

        if self.http_port is None:
            self.http_port = self._plan.prepare(functions)
        host = self._plan.http_host
        names: list[str] = []
        for device, options in self._plan.options_by_device.items():
            port = self._stack.ports.reserve_random(host, len(functions)) if names else self.http_port
            arguments = [*map(str, functions), "--http-host", host, "--http-port", str(port), *options]
            names.append(self._stack.start_agent(device, arguments, drain_timeout_s=DRAIN_TIMEOUT_S, first_tries=1))
        return names
