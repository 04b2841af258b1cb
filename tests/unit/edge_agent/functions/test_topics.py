"""Topic filters, the trigger decorators, cycle detection and mailboxes."""

import threading
from typing import Any

import pytest

from edge_agent.functions.api import FunctionDeclaration, Message, every, get_declaration, on_stream, on_topic
from edge_agent.functions.cycle_check import describe_cycle
from edge_agent.functions.ipc_messages import StreamInput, TopicInput
from edge_agent.functions.supervision.mailbox import (
    MESSAGE_BYTES_MAX,
    MESSAGES_MAX,
    QUEUED_BYTES_MAX,
    TRACKED_TOPICS_MAX,
    Mailbox,
    MailboxRegistry,
)
from edge_agent.functions.topic_filter import check_filter, check_topic, matches
from edgewater.errors import RejectError


class TestFilters:
    @pytest.mark.parametrize("text", ["a", "a/b", "a/+/c", "a/#", "+/a", "/", "/a", "a//b", "$SYS/broker/#", "ä/+"])
    def test_check_filter_accepts_valid_filters(self, text: str) -> None:
        assert check_filter(text) == text

    @pytest.mark.parametrize(
        ("text", "says"),
        [
            ("", "not empty"), (None, "not empty"), (5, "not empty"), (b"a", "not empty"),
            ("a/#/b", "'#' must be the whole last level"), ("a#", "'#' must be the whole last level"),
            ("#/a", "'#' must be the whole last level"),
            ("a+/b", "'\\+' must be a whole level"), ("a\0b", "NUL"), ("\ud800", "surrogate"),
            ("x" * 1025, "1025 exceeds its limit of 1024"), ("edgewater/#", "below edgewater/"),
            ("edgewater/batch/1/d", "below edgewater/"), ("#", "every message at the broker"),
            ("+/#", "every message"), ("+/+/+/+", "every message"), ("$share/g/a", "shared"),
        ],
    )  # fmt: skip
    def test_invalid_filter_is_rejected_with_the_reason(self, text: Any, says: str) -> None:
        with pytest.raises(RejectError, match=says):
            on_topic(text)

    def test_check_topic_rejects_wildcards(self) -> None:
        assert check_topic("a/b") == "a/b"
        with pytest.raises(RejectError, match="in full"):
            check_topic("a/+")

    @pytest.mark.parametrize(
        ("topic_filter", "topic", "found"),
        [
            ("a/+/c", "a/b/c", True), ("a/+/c", "a/b/d", False), ("a/+", "a/b/c", False), ("a/+", "a", False),
            ("a/#", "a", True), ("a/#", "a/b/c", True), ("a/#", "ab", False), ("+/a", "/a", True),
            ("+/a", "$SYS/a", False), ("$SYS/#", "$SYS/a", True), ("+/ack/x", "edgewater/ack/x", False),
        ],
    )  # fmt: skip
    def test_matching_follows_mqtt_and_excludes_edgewater_topics(
        self, topic_filter: str, topic: str, found: bool
    ) -> None:
        assert matches(topic_filter, topic) is found


class TestDecorators:
    def test_decorators_record_the_trigger_and_the_output_stream(self) -> None:

        @on_topic("a/+", stream="events")
        def door(message: Message) -> None:
            """Nothing."""

        @on_stream("readings", stream="derived")
        def mean(rows: list[dict[str, Any]]) -> None:
            """Nothing."""

        assert get_declaration(door) == FunctionDeclaration("events", topic="a/+")
        assert get_declaration(mean) == FunctionDeclaration("derived", reads="readings")
        assert [get_declaration(each).trigger for each in (door, mean)] == ['on_topic("a/+")', 'on_stream("readings")']  # type: ignore[union-attr]

    @pytest.mark.parametrize(
        ("decorate", "function", "says"),
        [
            (every(1), lambda message: None, "calls it with 0; write def"),
            (on_topic("a"), lambda: None, r"write def <lambda>\(message\)"),
            (on_stream("a"), lambda rows, more: None, r"write def <lambda>\(rows\)"),
            (every(1), int, "is not a function"),
            (every(1), 5, "is not a function"),
            (on_topic("b"), every(1)(lambda *_: None), "two triggers"),
        ],
    )
    def test_decorator_rejects_a_function_with_an_incompatible_signature(
        self, decorate: Any, function: Any, says: str
    ) -> None:
        with pytest.raises(RejectError, match=says):
            decorate(function)

    @pytest.mark.parametrize("function", [lambda *a: None, lambda a=1: None, lambda: None])
    def test_decorator_accepts_default_arguments_and_varargs(self, function: Any) -> None:
        assert get_declaration(every(1)(function)) == FunctionDeclaration("readings", interval_s=1)

    def test_on_stream_rejects_reading_its_own_output_stream(self) -> None:
        with pytest.raises(RejectError, match='stream="derived"'):
            on_stream("readings")
        with pytest.raises(RejectError, match="forever"):
            on_stream("a", stream="a")

    @pytest.mark.parametrize("wrong", [5, None, "", "a b", "Readings"])
    def test_decorators_reject_invalid_stream_names(self, wrong: Any) -> None:
        with pytest.raises(RejectError):
            on_stream("readings", stream=wrong)
        with pytest.raises(RejectError):
            on_stream(wrong, stream="b")


class TestMessage:
    def test_text_and_json_decode_the_payload(self) -> None:
        assert Message("a", "ü".encode(), 1).text() == "ü"
        assert Message("a", b'{"a": [1, 2.5, null]}', 1).json() == {"a": [1, 2.5, None]}

    @pytest.mark.parametrize("payload", [b"\xff", b"{", b"", b"[" * 100_000])
    def test_undecodable_payload_error_names_the_topic(self, payload: bytes) -> None:
        with pytest.raises(RejectError, match="on topic a/b"):
            Message("a/b", payload, 1).json()


class TestChains:
    def test_chains_and_fan_in_are_not_cycles(self) -> None:
        chain = {f"f{i}": FunctionDeclaration(f"s{i + 1}", reads=f"s{i}") for i in range(20)}
        wide = {f"w{i}{j}": FunctionDeclaration(f"w{i + 1}", reads=f"w{i}") for i in range(16) for j in range(4)}
        assert (
            describe_cycle(
                {**chain, **wide, "g": FunctionDeclaration("s5", reads="s1"), "t": FunctionDeclaration("s0", topic="a")}
            )
            == ""
        )

    @pytest.mark.parametrize("length", [1, 2, 3, 10])
    def test_cycle_error_lists_exactly_the_functions_in_the_cycle(self, length: int) -> None:
        circle = {f"f{i}": FunctionDeclaration(f"s{(i + 1) % length}", reads=f"s{i}") for i in range(length)}
        text = describe_cycle({"bystander": FunctionDeclaration("s0", reads="x"), **circle})
        assert all(f"{name} (" in text for name in circle)
        assert "bystander" not in text


def message(topic: str = "a", payload: bytes = b"") -> TopicInput:
    return TopicInput(topic, payload, 1)


class TestMailboxes:
    def test_full_mailbox_drops_and_counts_the_oldest_message(self) -> None:
        box = Mailbox()
        for number in range(MESSAGES_MAX + 3):
            box.put(message(payload=str(number).encode()))
        assert (len(box), box.missed) == (MESSAGES_MAX, 3)
        first = box.pop()
        assert isinstance(first, TopicInput)
        assert first.payload == b"3"

    def test_mailbox_drops_the_oldest_messages_at_its_byte_limit(self) -> None:
        box = Mailbox()
        for _ in range(10):
            box.put(StreamInput("s", 1, bytes(QUEUED_BYTES_MAX // 4)))
        assert (len(box), box.missed) == (4, 6)
        while box.pop() is not None:
            pass
        assert box._bytes == 0

    def test_inputs_are_routed_by_topic_or_stream(self) -> None:
        boxes = MailboxRegistry()
        one, two = boxes.open("one", topic="a/+"), boxes.open("two", topic="a/b")
        reader = boxes.open("reader", reads="events")
        assert boxes.filters == ("a/+", "a/b")
        assert boxes.route_message(message("a/b"))
        assert boxes.route_message(message("a/c"))
        assert not boxes.route_message(message("b"))
        boxes.route_rows(StreamInput("events", 1, b""))
        boxes.route_rows(StreamInput("others", 1, b""))
        assert [len(one), len(two), len(reader)] == [2, 1, 1]
        assert (boxes.has_reader("events"), boxes.has_reader("others")) == (True, False)

    def test_oversized_message_is_dropped_and_counted(self) -> None:
        boxes = MailboxRegistry()
        box = boxes.open("one", topic="a")
        boxes.route_message(message("a", bytes(MESSAGE_BYTES_MAX + 1)))
        assert (len(box), box.missed) == (0, 1)

    def test_changed_trigger_keeps_the_mailbox_and_ignores_the_old_topic(self) -> None:
        boxes = MailboxRegistry()
        box = boxes.open("one", topic="a")
        boxes.route_message(message("a"))
        assert boxes.open("one", reads="s") is box
        assert not boxes.route_message(message("a"))
        assert (len(box), boxes.filters) == (1, ())

    def test_repeated_retained_message_is_queued_only_if_it_changed(self) -> None:
        boxes = MailboxRegistry()
        box = boxes.open("one", topic="door/+")
        for payload, retained in ((b"shut", True), (b"shut", True), (b"open", False), (b"open", True), (b"shut", True)):
            boxes.route_message(TopicInput("door/1", payload, 1, retained))
        assert [each.payload for each in iter(box.pop, None)] == [b"shut", b"open", b"shut"]  # type: ignore[union-attr]
        for _ in range(2):
            boxes.route_message(message("door/1", b"shut"))
        assert len(box) == 2, "a sensor may say the same twice"

    def test_function_added_later_receives_a_retained_message_that_others_have_seen(self) -> None:
        boxes = MailboxRegistry()
        one = boxes.open("one", topic="door/+")
        boxes.route_message(TopicInput("door/1", b"shut", 1, True))
        two = boxes.open("two", topic="door/1")
        boxes.route_message(TopicInput("door/1", b"shut", 1, True))
        assert (len(one), len(two)) == (1, 1)

    def test_topic_tracking_evicts_the_least_recently_used_topic(self) -> None:
        box = Mailbox()
        for number in (*range(TRACKED_TOPICS_MAX), 0, TRACKED_TOPICS_MAX):
            box.put_message(message(f"t/{number}"))
        assert len(box._latest_payload_hashes) == TRACKED_TOPICS_MAX
        assert {"t/0", "t/1"} & box._latest_payload_hashes.keys() == {"t/0"}

    def test_message_with_subscription_filters_goes_only_to_those_subscriptions(self) -> None:
        boxes = MailboxRegistry()
        wide, narrow = boxes.open("wide", topic="hall/#"), boxes.open("narrow", topic="hall/+/energy")
        boxes.route_message(message("hall/7/energy"), ("hall/#",))
        assert (len(wide), len(narrow)) == (1, 0)
        boxes.route_message(message("hall/7/energy"), ("hall/+/energy",))
        assert (len(wide), len(narrow)) == (1, 1)

    def test_concurrent_put_and_pop_account_for_every_message_once(self) -> None:
        boxes = MailboxRegistry()
        box = boxes.open("one", topic="a")
        count, taken = 5000, []

        def put() -> None:
            for number in range(count):
                boxes.route_message(message("a", str(number).encode()))

        thread = threading.Thread(target=put)
        thread.start()
        while thread.is_alive():
            taken.append(boxes.pop(box))
        thread.join()
        numbers = [int(each.payload) for each in taken if isinstance(each, TopicInput)]
        assert numbers == sorted(set(numbers))
        assert len(numbers) + len(box) + box.missed == count
