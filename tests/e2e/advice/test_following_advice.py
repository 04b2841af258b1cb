"""A user makes twenty mistakes, fixes them, and runs the commands that `status` prints. No row is missing or doubled.

The mistakes share one `up`, and go through each phase side by side. One that fails a phase leaves the later ones, so
each has a result of its own.
"""

import re
from contextlib import contextmanager, suppress

import pytest

from tests.e2e.advice.mistakes import (
    FIRST_MESSAGES,
    Stage,
    make_hopeless_cases,
    make_mistakes,
    make_rare_junk,
    make_valid_edit,
)
from tests.e2e.advice.project import run_project
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.timeout(900)  # If several phases fail, each of them waits for its deadline.


class Session:
    """The user's way from the first messages to "all is well". `failures` has the first one of each case, by name."""

    def __init__(self):
        self.mistakes = make_mistakes()
        self.hopeless_cases = make_hopeless_cases()
        self.valid_edit = make_valid_edit()
        self.rare_junk = make_rare_junk()
        self.cases = [*self.mistakes, *self.hopeless_cases, self.valid_edit, self.rare_junk]
        self.failures = {}
        self.project = None
        self.status = None

    def run(self, folder):
        with run_project(folder, self.cases) as self.project:
            self._send_first_messages()
            self._save_edits()
            self._expect_warnings()
            self._save_fixes()
            self._dismiss_junk()
            self._follow_advice()
            self._expect_all_is_well()

        # A doubled row may have come after the table was complete.
        for case in self._select(self.cases):
            with self._recording_failure(case):
                assert not (difference := case.describe_difference(self.project)), f"in the end, {difference}"

    def _send_first_messages(self):
        self.rare_junk.send_among_good_messages(self.project)
        for case in (*self.mistakes, *self.hopeless_cases, self.valid_edit):
            case.send(self.project, FIRST_MESSAGES)

    def _save_edits(self):
        edited = [case for case in self.cases if case.stage is Stage.WORKING]
        self._wait_for_truth(edited, "before the edit")
        for case in edited:
            case.stage = Stage.WRONG
        self.project.save()

        def find_lack(case):
            if case.is_applied(self.project) if case is self.valid_edit else self._is_reported(case):
                return ""
            case.send(self.project)
            return "the edit has no effect that `status` or the table shows"

        self._wait_for_each(edited, find_lack)

    def _expect_warnings(self):
        cases = [*self.mistakes, *self.hopeless_cases]
        self._wait_for_each(cases, lambda case: "" if self._is_reported(case) else "`status` does not warn")

        for case in self._select(self.mistakes):
            with self._recording_failure(case):
                case.go_on_unaware(self.project)

    def _save_fixes(self):
        for case in self.mistakes:
            case.stage = Stage.FIXED
        self.project.save()
        first_numbers = {case: case.sent_count for case in self.mistakes}

        def find_lack(case):
            if case.has_any_message(self.project, first_numbers[case]):
                return ""
            case.send(self.project)
            return "no new message arrives after the fix"

        self._wait_for_each(self.mistakes, find_lack)

    def _dismiss_junk(self):
        """This comes before the repairs, which fail if it deletes too much."""
        for case in self._select(self.hopeless_cases):
            with self._recording_failure(case):
                command = self._read_status().find_command(case.name, dismisses=True)
                assert command, "`status` has no command that dismisses"
                # Without a terminal, the option stands for the answer to the command's question.
                self._run(f"{command} --yes" if "dead-letters" in command else command)
                case.send(self.project)

    def _follow_advice(self):
        """Repair one mistake after the other. Until its turn, each must stay in `status`."""
        self._wait_for_truth([case for case in self.mistakes if not case.needs_command], "after the fix")

        for case in self._select(self.mistakes):
            if not case.needs_command:
                continue
            with self._recording_failure(case):
                self._read_status()
                difference = case.describe_difference(self.project)
                assert difference, "the rows came back before the user asked for them"
                assert not self.status.is_all_well, f"`status` says that all is well, but {difference}"

                command = self.status.find_command(case.name)
                assert command, f"`status` has no command that repairs, but {difference}"
                self._run(command)

        self._wait_for_truth(self.cases, "after the advice")

    def _expect_all_is_well(self):
        def find_lack(case):
            if self.status.find_lines(case.name):
                return "`status` still warns"
            if case is self.rare_junk and not self.status.find_lines(case.name, levels="note"):
                return "`status` has no note about the junk"
            return ""

        self._wait_for_each(self.cases, find_lack)
        if not self.failures:
            with suppress(AssertionError):  # The test of the last status reports it.
                until(lambda: self._read_status().is_all_well)

    def _run(self, command):
        exit_status, output = self.project.run(command)
        assert exit_status == 0, f"`{command}` failed: {output}"

    def _is_reported(self, case):
        is_named = any(re.search(case.symptom, line) for line in self.status.find_lines(case.name))
        return is_named and not self.status.is_all_well

    def _read_status(self):
        self.status = self.project.read_status()
        return self.status

    def _select(self, cases):
        return [case for case in cases if case.name not in self.failures]

    def _wait_for_truth(self, cases, moment):
        def find_lack(case):
            difference = case.describe_difference(self.project)
            return f"{moment}, {difference}" if difference else ""

        self._wait_for_each(cases, find_lack)

    def _wait_for_each(self, cases, find_lack):
        """Wait until `find_lack` has returned "" for each case. At the deadline, what it returns is a failure."""
        lacks = dict.fromkeys(self._select(cases), "")

        def is_done():
            self._read_status()
            for case in list(lacks):
                with self._recording_failure(case):
                    lacks[case] = find_lack(case)
                if not lacks[case] or case.name in self.failures:
                    del lacks[case]
            return not lacks

        try:
            until(is_done, 2 * DEADLINE_S, poll_s=0.5)
        except AssertionError:
            if not all(lacks.values()):
                raise
            for case, lack in lacks.items():
                self._record_failure(case, lack)

    @contextmanager
    def _recording_failure(self, case):
        try:
            yield
        except AssertionError as error:
            self._record_failure(case, error)

    def _record_failure(self, case, reason):
        self.failures[case.name] = f"{reason}\n\n{self.status.text}"


@pytest.fixture(scope="module")
def session(tmp_path_factory):
    session = Session()
    session.run(tmp_path_factory.mktemp("project"))
    return session


@pytest.mark.parametrize("name", [mistake.name for mistake in make_mistakes()])
def test_mistake_is_reported_until_each_row_is_back_once(session, name):
    assert name not in session.failures, session.failures[name]


@pytest.mark.parametrize("name", [case.name for case in make_hopeless_cases()])
def test_junk_is_reported_until_the_advice_has_dismissed_it(session, name):
    assert name not in session.failures, session.failures[name]


@pytest.mark.parametrize("name", ["rare_junk", "valid_edit"])
def test_what_is_harmless_loses_no_row_and_leaves_no_warning(session, name):
    assert name not in session.failures, session.failures[name]


def test_all_is_well_in_the_end_despite_rare_junk_and_a_valid_edit(session):
    assert not session.failures, f"rows may be missing, because these have failed: {list(session.failures)}"
    assert session.status.is_all_well, session.status.text
