"""The optimized Grisu2 gives the same digits as the reference implementation."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from rewinddb.model.rethinkdb.grisu import digits_of
from rewinddb.model.values.printing import json_text, number_text
from tests.model import reference_grisu

decimals = st.builds(lambda digits, places: digits / 10.0**places, st.integers(1, 10**17), st.integers(0, 25))
doubles = st.one_of(st.floats(min_value=5e-324, allow_infinity=False), decimals, st.floats(1e-3, 1e10))


@given(doubles)
@example(5e-324)
@example(2.0**-1022)
@example(1.0)
@example(-36.636768 * -1)
def test_digits(value: float) -> None:
    assert digits_of(value) == reference_grisu.digits_of(value)


TEXTS = st.text('1.5e7-+,:"\\{}[]', max_size=8)


@pytest.mark.slow
@given(st.lists(st.one_of(doubles, st.integers(-(10**9), 10**9), TEXTS)), TEXTS)
@example(["9" * 400 + ".5"], "1e999")
def test_numbers_in_arrays_and_objects_are_written_as_they_are_alone(items: list[float | str], key: str) -> None:
    texts = ",".join(json_text(item) if isinstance(item, str) else number_text(item) for item in items)
    assert json_text(items) == f"[{texts}]"
    assert json_text({key: items}) == f"{{{json_text(key)}:[{texts}]}}"
