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


@pytest.mark.parametrize(
    "wrapper",
    [
        '{"$date": "2024-05-31"}',
        '{"$date": "2024-05-31T12:00:00"}',
        '{"$date": 1.5}',
        '{"$date": true}',
        '{"$date": null}',
        '{"$date": {"$numberLong": 5}}',
        '{"$date": {"$numberLong": "253402300800000"}}',
        '{"$oid": 5}',
        '{"$numberLong": 5}',
        '{"$numberDouble": null}',
        '{"$uuid": "short"}',
        '{"$binary": {"base64": "AAAA", "subType": "04"}}',
    ],
)
def test_wrapper_with_an_unexpected_value_is_refused(wrapper):
    with pytest.raises(UnfitArchive, match=r"in the field 'a\.b'.*--fields"):
        convert(f'{{"a": {{"b": {wrapper}}}}}')


@pytest.mark.parametrize(
    "wrapper",
    [
        '{"$binary": {"base64": "AAECAwQFBgcICQoLDA0ODw==", "subType": "04"}}',
        '{"$uuid": "000102030405060708090a0b0c0d0e0f"}',
    ],
)
def test_uuid_becomes_a_string(wrapper):
    assert convert(f'{{"_id": {wrapper}}}') == [b'{"_id": "00010203-0405-0607-0809-0a0b0c0d0e0f"}']
