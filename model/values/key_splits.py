"""Splits a key range into subranges without reading its contents.

Keys are assumed to be uniformly distributed. If they are not, the subranges differ in size but remain correct.
"""

from itertools import takewhile
from typing import Final

from rewinddb.model.values.keys import double_from_key, double_key

DIGITS: Final = 8  # key bytes used for interpolation, after the common prefix
ALPHABETS: Final = (b"0123456789", b"0123456789abcdef", b"0123456789ABCDEF", bytes(range(256)))
"""The alphabets tried for string keys: zero-padded numbers, UUIDs, arbitrary bytes."""

Range = tuple[bytes, bytes]
"""A half-open key range [low, high)."""


def split_range(keys: Range, marks: list[bytes]) -> list[Range]:
    return list(zip([keys[0], *marks], [*marks, keys[1]], strict=True))


def split_points(low: bytes, high: bytes, count: int) -> list[bytes]:
    """The ascending split points that divide [low, high) into at most `count` subranges."""
    marks: list[bytes] = []
    for mark in _interpolate(low, high, [at / count for at in range(1, count)]):
        if (marks[-1] if marks else low) < mark < high:
            marks.append(mark)
    return marks


def _interpolate(low: bytes, high: bytes, shares: list[float]) -> list[bytes]:
    for letters in (b"N", b"PT"):  # numbers and times
        begin = len(letters)
        if low.startswith(letters) and high.startswith(letters) and min(len(low), len(high)) >= begin + 8:
            first, last = (double_from_key(key[begin : begin + 8]) for key in (low, high))
            return [letters + double_key(first * (1 - share) + last * share) for share in shares]
    same = sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], zip(low, high, strict=False)))
    head, length = low[:same], min(DIGITS, max(len(low), len(high)) - same)
    for alphabet in ALPHABETS:
        one, other = (key[same : same + length].ljust(length, alphabet[:1]) for key in (low, high))
        pairs = zip(one, other, strict=True)
        size = sum(1 for _ in takewhile(lambda pair: pair[0] in alphabet and pair[1] in alphabet, pairs))  # noqa: B023
        if size:
            begin, end = (_number(text[:size], alphabet) for text in (one, other))
            return [head + _text(begin + int((end - begin) * share), size, alphabet) for share in shares]
    return []


def _number(text: bytes, alphabet: bytes) -> int:
    number = 0
    for letter in text:
        number = number * len(alphabet) + alphabet.index(letter)
    return number


def _text(number: int, size: int, alphabet: bytes) -> bytes:
    letters = bytearray(size)
    for at in reversed(range(size)):
        number, digit = divmod(number, len(alphabet))
        letters[at] = alphabet[digit]
    return bytes(letters)
