"""Admit a function whose process has loaded its file: check its name and trigger, and connect its mailbox and port.

A function that conflicts with one that already runs is rejected, and the running one is left alone.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from edge_agent.functions.api import FunctionDeclaration
from edge_agent.functions.cycle_check import describe_cycle
from edge_agent.functions.ipc_messages import Listen, Loaded
from edge_agent.functions.topic_filter import check_filter
from edge_agent.functions.wsgi.http_ports import HttpPorts
from edgewater.errors import RejectError, StopError
from edgewater.system.clock import Clock
from edgewater.system.shared_files.last_good_files import is_under_up

from .losses import LossCounters
from .mailbox import MailboxRegistry
from .process_handle import FunctionProcess, FunctionSource
from .reloads import ReloadCoordinator

FUNCTIONS_MAX = 64

SetTopicFilters = Callable[[tuple[str, ...]], None]
"""Receives all topic filters of the functions whenever they change. It is called in the main thread."""

log = logging.getLogger("edgewater.functions")


class FunctionAdmission:
    """Admits the supervisor's `functions`, and adds those that their files declare. Use it from the main thread."""

    def __init__(
        self,
        functions: list[FunctionProcess],
        clock: Clock,
        *,
        mailboxes: MailboxRegistry,
        ports: HttpPorts,
        reloads: ReloadCoordinator,
        losses: LossCounters,
        set_topic_filters: SetTopicFilters,
        resubscribe: Callable[[str], None],
        accepts_deployments: bool,
    ) -> None:
        self._functions = functions
        self._clock = clock
        self._mailboxes = mailboxes
        self._ports = ports
        self._reloads = reloads
        self._losses = losses
        self._set_topic_filters = set_topic_filters
        self._resubscribe = resubscribe
        self._accepts_deployments = accepts_deployments

    def admit(self, function: FunctionProcess, message: Loaded) -> None:
        """Let a function run or reject it. Raise StopError if its port is unavailable on an unmanaged agent."""
        function.load_warning = function.clean_error(message.warning)
        if not function.name:
            if function.load_warning:
                log.warning("%s", function.load_warning)
            self._add_functions(function, message)
        if function.rejected:
            return
        if function.state == "stopping":
            function.mark_loaded(message.version, self._clock.monotonic_s())
            return

        declaration = message.functions.get(function.name)
        if declaration is None:
            problem = "its process reported no declaration for it"
        else:
            problem = self._register_trigger(function, declaration)
        if problem:
            function.last_error = function.load_error = problem
            log.error("function %s: %s", function.name, problem)
            self._reject_function(function)
            return

        if self._connect_port(function):
            function.mark_loaded(message.version, self._clock.monotonic_s())
            log.info("function %s of version %s runs", function.name, function.version.hex())

    def _connect_port(self, function: FunctionProcess) -> bool:
        """Pass a WSGI app its listening socket. If the port is unavailable, kill the process and return False."""
        if function.declaration is None or not function.declaration.http:
            self._ports.release(function.name)
            return True

        try:
            listening = self._ports.open(function.name, function.source.path)
        except StopError as error:
            if not (self._accepts_deployments or is_under_up()):
                raise
            function.record_error(str(error))
            log.error("function %s: %s", function.name, error)
            function.kill()
            return False

        settings = self._ports.settings
        function.send_listening_socket(listening, Listen(settings.body_bytes_max, settings.connections_max))
        return True

    def _add_functions(self, first: FunctionProcess, message: Loaded) -> None:
        """Name the first process of a source, and add the other functions that the source declares."""
        first.name = message.name
        names_in_use = {other.name for other in self._functions if other is not first and not other.rejected}
        for name in message.functions:
            if name in names_in_use:
                first.duplicates.add(name)
                first.not_run = f"another file has a function {name} too; rename one of them"
                log.error("function file %s: %s", first.path, first.not_run)
                if name == first.name:
                    self._reject_function(first)
                    break
            elif name != first.name and len(self._functions) >= FUNCTIONS_MAX:
                first.not_run = (
                    f"function {name} is not run: the limit is {FUNCTIONS_MAX} per agent; start another agent"
                )
                log.error("function file %s: %s", first.path, first.not_run)
            elif name != first.name:
                sibling = first.create_sibling(name)
                self._functions.append(sibling)
                if first.state == "stopping":
                    sibling.stop(self._clock.monotonic_s(), 0.0)

        for function in self._functions:
            if function.source == first.source and not function.rejected:
                self._reloads.hand_over(function, message.functions)
        self.finish_reload(first.source)

    def finish_reload(self, source: FunctionSource) -> None:
        """Close the mailboxes and ports of the functions that `source` no longer has."""
        # Deployments are independent, so one that cannot load must not keep the mailboxes and ports of another open.
        wait_for_others = not self._accepts_deployments
        now_s = self._clock.monotonic_s()
        if removed := self._reloads.finish(source, self._functions, now_s, wait_for_others=wait_for_others):
            for name in removed:
                self._ports.release(name)
            self._set_topic_filters(self._mailboxes.filters)

    def _reject_function(self, function: FunctionProcess) -> None:
        """Kill a function and ignore its output.

        It started when it loaded, so its first rows may already have arrived.
        """
        function.rejected = True
        function.stop(self._clock.monotonic_s(), 0.0)
        function.kill()

    def _register_trigger(self, function: FunctionProcess, declaration: FunctionDeclaration) -> str:
        """Open the mailbox for a function's trigger. Return why the trigger is not allowed, or an empty string."""
        if declaration.reads and (cycle := self._describe_cycle_with(function, declaration)):
            return cycle
        if declaration.topic:
            try:
                check_filter(declaration.topic)
            except RejectError as error:
                return str(error)

        if function.mailbox is not None:
            # A new process has not seen any retained message.
            self._mailboxes.forget_delivered(function.mailbox, function.repeat_guard.left_out_topics)

        if function.declaration != declaration:
            function.declaration = declaration
            self._open_mailbox(function, declaration.topic, declaration.reads)
        elif declaration.topic:
            self._resubscribe(declaration.topic)
        if function.mailbox is not None:
            function.mailbox.immediate = declaration.immediate
        return ""

    def _describe_cycle_with(self, function: FunctionProcess, declaration: FunctionDeclaration) -> str:
        declarations = {}
        for other in self._functions:
            if other is not function and other.declaration is not None and other.state != "stopped":
                declarations[other.name] = other.declaration
        declarations[function.name] = declaration
        return describe_cycle(declarations)

    def _open_mailbox(self, function: FunctionProcess, topic: str, reads: str) -> None:
        old_topic, _ = self._mailboxes.get_trigger(function.name)
        mailbox = self._mailboxes.open(function.name, topic=topic, reads=reads)
        dropped = self._mailboxes.keep_matching(mailbox, topic, reads)
        self._losses.add_messages(dropped, function.name, "they do not match its new trigger")

        function.mailbox = mailbox if topic or reads else None
        if function.mailbox is None:
            function.lost += mailbox.missed

        if topic != old_topic:
            self._set_topic_filters(self._mailboxes.filters)
        elif topic:
            self._resubscribe(topic)  # A broker sends retained messages only in response to a subscription.

    def apply_subscription_result(self, topic_filter: str, refused: str) -> None:
        """Record the broker's answer for the functions that subscribe to `topic_filter`."""
        problem = ""
        if refused:
            problem = f"the broker refuses the subscription to {topic_filter}: {refused}; allow it there"

        for function in self._functions:
            if function.declaration is not None and function.declaration.topic == topic_filter:
                function.topic_refused = problem
                if problem:
                    log.warning("function %s: %s", function.name, problem)
