"""How often a topic's shape is learned."""

import itertools
from unittest import mock

import pytest

from stream_jobs.ingest.mappings.decoding import shape_learner
from stream_jobs.ingest.mappings.decoding.shape_learner import ShapeLearner
from tests.support.data.mapped_rows import RECEIVED_US, make_decoder


@pytest.fixture
def learn():
    with mock.patch.object(ShapeLearner, "learn", autospec=True, side_effect=ShapeLearner.learn) as spy:
        yield spy


def list_lessons(learn, fields):
    """Decode a run with one of `fields` in each message, and return the fields of those that were learned."""
    decoder = make_decoder('topic = "s/#"\ndevice = "{1}"')
    decoder.get_route("s/a")
    payloads = [b'{"%d":1}' % field for field in fields]
    count = len(payloads)

    list(decoder.uniform.decode_run(["s/a"] * count, payloads, [RECEIVED_US] * count, lambda _: False))
    return [int(call.args[2].split(b'"')[1]) for call in learn.call_args_list]


def test_distance_between_lessons_doubles_up_to_a_limit_while_no_shape_hits(learn):
    lessons = list_lessons(learn, range(13_000))

    assert lessons[0] == 0
    distances = [later - earlier for earlier, later in itertools.pairwise(lessons)]
    assert distances == [16, 32, 64, 128, 256, 512, 1024, 2048, 4096, 4096]


def test_hit_restores_the_shortest_distance(learn):
    fields = [*range(113), 112, *range(113, 170)]
    assert list_lessons(learn, fields) == [0, 16, 48, 112, 128, 144]


def test_shape_that_always_hits_is_learned_once(learn):
    assert list_lessons(learn, [7] * 100) == [7]


def test_topic_without_room_for_a_forecast_is_not_learned(learn, monkeypatch):
    monkeypatch.setattr(shape_learner.CacheBudget, "admit", lambda _: False)
    assert list_lessons(learn, [7] * 100) == []
