"""Compare the rules of a further host's alarm service with those of the first host.

The first host's digests come from the lake, because the copy that the worker fetches can be stale. This host's are
computed from the very rules that the service has loaded.
"""

import logging
from collections.abc import Mapping

from edgewater.status.notices import Notice
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.rule_digests import compute_rule_digests
from lake.commits import Commits
from stream_jobs.cluster.hosts import FIRST_HOST, get_host_name
from stream_jobs.cluster.lake_digests import StoredDigests
from stream_jobs.cluster.rule_difference import NO_DIFFERENCE, RULES, compare_rules

_log = logging.getLogger("edgewater.alarms")


class FirstHostRules:
    """The comparison during one term. `difference` stays empty on the first host, and outside a cluster."""

    def __init__(self, lake: Commits) -> None:
        self.difference = NO_DIFFERENCE
        self._lake = lake
        self._host = get_host_name()
        self._stored = StoredDigests(lake)
        self._has_read = False
        self._first: Mapping[str, str] | None = None
        self._compared: object = None

    def read(self) -> None:
        """Get the first host's digests. Raise RetryError if the lake is unavailable."""
        if self._host == FIRST_HOST:
            return

        if not self._has_read:
            self._lake.catch_up()  # Later on, the service's passes keep the lake's state current.
        digests = self._stored.read(self._lake.list_positions())
        self._first = None if digests is None else digests.parts.get(RULES)
        self._has_read = True

    def compare(self, rules: AlarmConfig) -> bool:
        """Compare `rules` with what `read()` has found. Return True if `difference` has changed."""
        if self._host == FIRST_HOST or self._compared == (rules, self._first):
            return False

        self._compared = rules, self._first
        previous = self.difference
        self.difference = compare_rules(compute_rule_digests(rules.tables, rules.project_zone), self._first)
        if self.difference == previous:
            return False

        if notices := self.list_notices():
            _log.warning("%s", notices[0]["text"])
        else:
            _log.info("this host applies all its rules and controls again")
        return True

    def list_notices(self) -> list[Notice]:
        """Return a warning that names the rules and controls, if any differ."""
        if not (effects := self.difference.list_effects()):
            return []

        text = (
            f"host {self._host} runs the alarms with other settings than the first host's, so it "
            f"{', and '.join(effects)}; pull the project on {self._host}"
        )
        return [Notice(level="warning", kind="differing rules", name=self._host, text=text[:500])]
