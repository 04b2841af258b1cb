"""Replace the running functions of a file with its new version without losing rows or messages.

1. The reload is postponed while the spool is too far behind to accept the functions' last rows.
2. The old processes are stopped. Functions with a mailbox stop last, so they keep working while the others finish.
3. The file is loaded again. Old and new processes never overlap, because they may use the same hardware.
4. Each new function takes over the mailbox of the old function with its name or, after a rename, with its trigger.

Mailboxes and subscriptions stay open throughout, also while the new version fails to load.

Limits: a call in progress gets RELOAD_TIMEOUT_S, and a gateway call its own timeout if that is longer. Time spent
waiting for the spool does not count. Mailboxes keep their usual bounds.

An urgent reload, such as a rollback, waits at most URGENT_WAIT_S for the spool, because the running version may be the
reason why the spool does not drain. The agent then keeps up to UNACKED_BATCHES_MAX more batches of each stream in
memory. A process that has even more is killed, and its remaining rows are counted as lost.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from edge_agent.functions.api import FunctionDeclaration
from edge_agent.functions.runner.batch_outbox import UNACKED_BATCHES_MAX

from .losses import LossCounters
from .mailbox import MailboxRegistry
from .process_handle import FunctionProcess, FunctionSource

RELOAD_TIMEOUT_S = 30.0
URGENT_WAIT_S = 30.0
_BACKLOG_BATCHES = UNACKED_BATCHES_MAX - 1
"""With this backlog there is no room for both the buffered rows and the rows of a call in progress."""
_REPORT_AFTER_S = 5.0

log = logging.getLogger("edgewater.functions")


class _Predecessor(NamedTuple):
    function: FunctionProcess
    missed: int
    """Its mailbox's count of dropped messages when its process had ended."""


class ReloadCoordinator:
    """The reloads in progress. Use it from the supervisor's thread only."""

    def __init__(self, mailboxes: MailboxRegistry, losses: LossCounters) -> None:
        self._mailboxes = mailboxes
        self._losses = losses
        self._postponed: dict[FunctionSource, float] = {}
        self._wait_until_s: dict[FunctionSource, float] = {}
        """When each urgent reload stops waiting for the spool."""
        self._stopping: set[FunctionSource] = set()
        self._loading: set[FunctionSource] = set()
        self._predecessors: dict[str, _Predecessor] = {}
        self._reported: set[FunctionSource] = set()
        self.unspooled: list[FunctionProcess] = []
        """Replaced functions whose last batches the spool has not accepted yet."""

    def request(self, source: FunctionSource, now_s: float, *, urgent: bool = False) -> None:
        """Reload `source` as soon as that is safe, or after a limited wait if it is `urgent`."""
        if urgent:
            self._wait_until_s.setdefault(source, now_s + URGENT_WAIT_S)
        if source not in self._stopping:
            self._postponed.setdefault(source, now_s)

    def advance(self, functions: Sequence[FunctionProcess], now_s: float) -> list[FunctionSource]:
        """Take the next step of each reload, and return the sources that must now be loaded again."""
        self.unspooled = [function for function in self.unspooled if function.submitted_rows]
        for source, requested_s in list(self._postponed.items()):
            must_wait = self._may_wait(source, now_s) and self._has_backlog(source, functions)
            if not must_wait:
                del self._postponed[source]
                self._reported.discard(source)
                self._stopping.add(source)
            elif now_s - requested_s >= _REPORT_AFTER_S and source not in self._reported:
                self._reported.add(source)
                log.warning("function file %s: %s", source.path, self.problem(source))

        stopped = []
        for source in list(self._stopping):
            old = [function for function in functions if function.source == source]
            _stop_in_order(old, now_s)
            if all(function.process is None for function in old):
                self._retire(source, old)
                stopped.append(source)
        return stopped

    def extend_deadlines(self, functions: Sequence[FunctionProcess], now_s: float) -> None:
        """Keep a stopping process from being killed while it waits for the spool."""
        for function in functions:
            stopping = function.source in self._stopping and function.state == "stopping" and not function.finished
            if stopping and function.backlog >= UNACKED_BATCHES_MAX and not function.acknowledged_early:
                function.kill_at_s = max(function.kill_at_s, now_s + RELOAD_TIMEOUT_S)
                if not self._may_wait(function.source, now_s):
                    function.acknowledge_early()

    def _may_wait(self, source: FunctionSource, now_s: float) -> bool:
        return now_s < self._wait_until_s.get(source, float("inf"))

    def problem(self, source: FunctionSource) -> str:
        """Return why the reload of `source` is overdue, or an empty string."""
        if source not in self._reported:
            return ""
        return "the reload is postponed until the spool accepts the rows of the running version"

    def _has_backlog(self, source: FunctionSource, functions: Sequence[FunctionProcess]) -> bool:
        # Waiting for the previous reload's batches keeps repeated reloads from piling them up in memory.
        if any(function.source == source for function in self.unspooled):
            return True
        return any(function.source == source and function.backlog >= _BACKLOG_BATCHES for function in functions)

    def _retire(self, source: FunctionSource, old: Sequence[FunctionProcess]) -> None:
        self._stopping.remove(source)
        self._wait_until_s.pop(source, None)
        self._loading.add(source)

        self.unspooled += [function for function in old if function.submitted_rows]
        for function in old:
            if function.name and (function.mailbox is not None or not function.rejected):
                missed = 0 if function.mailbox is None else function.mailbox.missed
                self._predecessors[function.name] = _Predecessor(function, missed)

    def predecessors(self, source: FunctionSource | None = None) -> list[FunctionProcess]:
        """Return the old functions of `source`, or of all sources, that have no successor yet."""
        return [old for old, _ in self._predecessors.values() if source in (None, old.source)]

    def hand_over(self, function: FunctionProcess, declarations: Mapping[str, FunctionDeclaration]) -> None:
        """Give a new function its predecessor's mailbox and loss count. `declarations` are those of its whole file."""
        name = function.name if function.name in self._predecessors else self._find_old_name(function, declarations)
        if name is None:
            return
        old = self._predecessors.pop(name).function
        function.lost += old.lost
        if old.mailbox is not None:
            self._mailboxes.hand_over(name, function.name)
            function.mailbox = old.mailbox

    def _find_old_name(self, function: FunctionProcess, declarations: Mapping[str, FunctionDeclaration]) -> str | None:
        declaration = declarations.get(function.name)
        if declaration is None:
            return None
        for old in self.predecessors(function.source):
            same_trigger = self._mailboxes.get_trigger(old.name) == (declaration.topic, declaration.reads)
            if old.mailbox is not None and old.name not in declarations and same_trigger:
                return old.name
        return None

    def finish(
        self, source: FunctionSource, functions: Sequence[FunctionProcess], now_s: float, *, wait_for_others: bool
    ) -> list[str]:
        """Note that `source` has loaded or is gone, close the mailboxes of removed functions, and return their names.

        With `wait_for_others`, they stay open while another file reloads, which may declare a function that looks
        removed.
        """
        if source not in self._loading:
            return []
        self._loading.remove(source)

        # A function that moved to another file was rejected there as a duplicate if that file loaded first.
        names = {function.name for function in functions if not function.rejected}
        for function in functions:
            if function.duplicates - names:
                self.request(function.source, now_s)

        others_reload = bool(self._postponed or self._stopping or self._loading)
        if others_reload and wait_for_others:
            return []

        removed = [old.name for old in self.predecessors(source if others_reload else None)]
        for name in removed:
            old, missed = self._predecessors.pop(name)
            if old.mailbox is not None:
                self._mailboxes.close(name)
                dropped_since_stop = old.mailbox.missed - missed
                self._losses.add_messages(len(old.mailbox) + dropped_since_stop, name, "it was removed")
        return removed


def _stop_in_order(functions: Sequence[FunctionProcess], now_s: float) -> None:
    others_running = any(function.process is not None and function.mailbox is None for function in functions)
    for function in functions:
        stops_later = others_running and function.state == "running" and function.mailbox is not None
        if function.state != "stopping" and not stops_later:
            function.stop(now_s, max(RELOAD_TIMEOUT_S, function.calls_remaining_s))
