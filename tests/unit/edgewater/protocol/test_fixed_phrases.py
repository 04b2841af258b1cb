"""The phrases equal those that earlier releases store, send and look for."""

from edgewater.protocol import fixed_phrases


def test_written_phrases_are_those_of_earlier_releases():
    assert fixed_phrases.format_pause("no rows") == "paused: no rows"
    assert fixed_phrases.format_undo("anna") == "undone by anna"
    assert fixed_phrases.format_name_taken("pi") == "pi is the name of another machine"
    assert fixed_phrases.LANDLOCK_DISABLED == "Landlock is switched off in the kernel"
    assert fixed_phrases.LANDLOCK_FILTERED == "a filter of system calls forbids Landlock"


def test_texts_of_earlier_releases_are_told_from_similar_ones():
    assert fixed_phrases.is_pause("paused: retention deletes rows of readings")
    assert not fixed_phrases.is_pause("the query failed: there is no column paused")

    assert fixed_phrases.is_undo("undone by anna")
    assert not fixed_phrases.is_undo("paused by anna")

    refusal = "pi is the name of another machine already; add --device and another name"
    assert fixed_phrases.is_name_taken(refusal, "pi")
    assert not fixed_phrases.is_name_taken(refusal, "pump")
