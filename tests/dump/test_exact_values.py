"""An import finds each integer that would lose digits, however the file is laid out."""

import pytest

from rewinddb.dump.exact_values import JsonValues
from rewinddb.model.errors import UnfitArchive

INEXACT = str(2**53 + 1)


def convert(*rows):
    values = JsonValues("f", lambda row, text: 1, print, types={}, fields=None, is_exported=False, as_strings=False)
    return values.convert([row.encode() for row in rows])


@pytest.mark.parametrize("before", ["", " ", "\t", "\r", "\n", "-"])
@pytest.mark.parametrize("row", ['{"a":%s}', '{"a":[%s]}', '{"a":[1,%s]}'])
def test_inexact_integer_is_refused_in_any_layout(row, before):
    with pytest.raises(UnfitArchive, match="cannot be stored exactly"):
        convert('{"a":1}', row % (before + INEXACT))


@pytest.mark.parametrize("value", [f"0.{INEXACT}", f'"{INEXACT}"', f'"a: {INEXACT}"', str(2**53)])
def test_other_long_digits_stay_as_they_are(value):
    row = f'{{"a":{value}}}'
    assert convert(row) == [row.encode()]
