"""What several commands say in the same words."""

from __future__ import annotations

from rewinddb.cli.output import format_missing_keys, string_key_hint


def test_a_key_that_nothing_has_may_have_been_meant_as_text() -> None:
    assert string_key_hint("007") == string_key_hint("a b") == string_key_hint('"1"') == []
    assert string_key_hint("1.50") == ["""if the key 1.50 is text, write '"1.50"'"""]
    assert list(format_missing_keys(["a", 1])) == [
        'there was no document "a" at that moment',
        "there was no document 1 at that moment",
        """if the key 1 is text, write '"1"'""",
    ]
