"""Formatting datums, against the output of RethinkDB 2.4.4."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.values.printing import (
    json_text,
    number_text,
    print_datum,
    printf_g,
    quoted_bytes,
    string_text,
    trunc_print,
)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (1, "1"),
        (-0.0, "-0.0"),
        (0.1, "0.1"),
        (1e20, "100000000000000000000.0"),
        (1e21, "1e21"),
        (123456789012345678.0, "123456789012345680.0"),
        (-1.5e16, "-15000000000000000.0"),
        (1e-6, "0.000001"),
        (1.25e-6, "0.00000125"),
        (1e-7, "1e-7"),
        (-1.5e-7, "-1.5e-7"),
        (1e100, "1e100"),
        (5e-324, "5e-324"),
        (1234567.891, "1234567.891"),
        # Not the shortest or nearest digits, but Grisu2's.
        (40007862.917250894, "40007862.917250897"),
        (5 / 3, "1.6666666666666668"),
        (0.1 + 0.2, "0.30000000000000007"),
        (0.49999999999999994, "0.49999999999999997"),
        (-36.636768, "-36.636767999999999"),
        (287.816789, "287.81678900000005"),
        (1e23, "9.999999999999999e22"),
        (8.403371753001708e255, "8.403371753001709e255"),
        (4.9460530092178215e-27, "4.9460530092178218e-27"),
        (46099484960854310.0, "46099484960854310.0"),
        (2.2250738585072014e-308, "2.2250738585072014e-308"),
        (1.7976931348623157e308, "1.7976931348623157e308"),
    ],
)
def test_numbers(value, text):
    assert number_text(value) == text
    assert json_text(value) == text
    assert json_text([value]) == f"[{text}]"


def test_control_characters_are_in_upper_case_hexadecimal():
    assert string_text('\x1f\n"\\é\x7f') == '"\\u001F\\n\\"\\\\é\x7f"'
    assert string_text("\\u001f") == '"\\\\u001f"'
    assert json_text({"\x0e": "\x0e"}) == '{"\\u000E":"\\u000E"}'


def test_messages_hold_data_over_several_lines():
    assert print_datum({"b": [1, 2], "a": {"c": None}, "d": [], "e": {}}) == (
        '{\n\t"a":\t{\n\t\t"c":\tnull\n\t},\n\t"b":\t[\n\t\t1,\n\t\t2\n\t],\n\t"d":\t[],\n\t"e":\t{}\n}'
    )


def test_binaries_are_compact_in_messages():
    binary = {"$reql_type$": "BINARY", "data": "YQ=="}
    compact = '{"$reql_type$":"BINARY","data":"YQ=="}'
    assert print_datum(binary) == compact
    assert print_datum({"a": binary}) == f'{{\n\t"a":{compact}\n}}'
    assert print_datum([binary, 1]) == f"[{compact},\n\t1\n]"


@pytest.mark.slow
def test_deep_data_are_left_out_of_messages():
    """Each line is indented by its depth, so the text grows with the square of it."""
    deep = []
    for _ in range(5000):
        deep = [deep]
    assert print_datum({"a": deep}) == "A value over size limit `1048576` bytes."
    assert len(print_datum([[[0] * 1000] * 100])) > 400_000


def test_long_data_is_truncated():
    assert trunc_print("x" * 298) == '"' + "x" * 298 + '"'
    for large in ([[]] * 500, {f"{n}": n for n in range(500)}, [[1] * 500, 2]):
        assert trunc_print(large) == print_datum(large)[:297] + "..."
    assert trunc_print("x" * 299) == '"' + "x" * 296 + "..."
    assert trunc_print("é" * 200).endswith("é...")
    assert len(trunc_print("é" * 200).encode()) <= 300


def test_numbers_in_messages():
    assert printf_g(1e300) == "1.0000000000000000525e+300"
    assert printf_g(5) == "5"


def test_bytes_in_messages():
    assert quoted_bytes(b'a\x00"\n\xff') == '"a\\x00\\"\\n\\xff"'


def by_itself(datum):
    """Builds a datum's text by formatting each part separately."""
    if type(datum) is dict:
        return "{" + ",".join(f"{json_text(key)}:{by_itself(datum[key])}" for key in sorted(datum)) + "}"
    if type(datum) is list:
        return "[" + ",".join(map(by_itself, datum)) + "]"
    return json_text(datum)


@pytest.mark.slow
@given(
    st.recursive(
        st.floats(allow_nan=False, allow_infinity=False)
        | st.decimals(-1000, 1000, places=2).map(float)
        | st.text('0123456789.,:e-[]{}"\\u\x01é')
        | st.integers(-(2**53), 2**53)
        | st.sampled_from([5 / 3, 1e-7, 1e16, 1e21, 1e22, 0.001, None, True]),
        lambda inner: st.lists(inner) | st.dictionaries(st.text("a.1,:e-5\x02"), inner),
    )
)
def test_formatting_is_independent_of_nesting(datum):
    assert json_text(datum) == by_itself(datum)
