"""Decoding invalid UTF-8."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import ReqlQueryLogicError
from rewinddb.reql.syntax.utf8 import decode_utf8


@pytest.mark.parametrize(
    ("raw", "reason"),
    [
        (b"\xff", "Invalid initial byte seen at position 0."),
        (b"ab\x80", "Invalid initial byte seen at position 2."),
        (b"a\xc3", "Expected continuation byte, saw end of string at position 1."),
        (b"a\xc3b", "Expected continuation byte, saw something else at position 1."),
        (b"a\xe2\x82b", "Expected continuation byte, saw something else at position 2."),
        (b"\xc0\x80", "Overlong encoding seen at position 1."),
        (b"\xf4\x90\x80\x80", "Non-Unicode character encoded (beyond U+10FFFF) at position 3."),
    ],
)
def test_invalid_sequences(raw, reason):
    with pytest.raises(ReqlQueryLogicError) as caught:
        decode_utf8(raw)
    assert caught.value.message.endswith(f"(truncated) is not a UTF-8 string; {reason}")


@given(st.text())
def test_text_round_trips(text):
    assert decode_utf8(text.encode()) == text


@given(st.binary(max_size=6))
def test_all_bytes_are_either_text_or_refused(raw):
    try:
        assert decode_utf8(raw).encode() == raw
    except ReqlQueryLogicError as error:
        assert "is not a UTF-8 string" in error.message
