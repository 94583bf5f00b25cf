"""Shortens long texts for display."""

from collections.abc import Sequence
from itertools import combinations
from typing import Final

ELLIPSIS: Final = "..."
MAX_SAMPLE_CHARACTERS: Final = 200  # of a value's JSON in an undo's document; a longer one is stored as shortened text


def truncate(text: str, max_characters: int) -> str:
    return text if len(text) <= max_characters else text[: max_characters - len(ELLIPSIS)] + ELLIPSIS


def shorten_compared(texts: Sequence[str], max_characters: int) -> list[str]:
    """Shortens two or three texts around their first differences, so that different texts still look different."""
    long_texts = {text for text in texts if len(text) > max_characters}
    third = max_characters // 3
    differences = [
        at
        for pair in combinations(set(texts), 2)
        if not long_texts.isdisjoint(pair) and ((at := _first_difference(*pair)) > third or long_texts.issuperset(pair))
    ]
    first, last = min(differences, default=0), max(differences, default=0)

    def window(text: str, at: int, width: int) -> str:
        """All texts begin at the same position, which is early enough for the longest to fill the width."""
        start = min(at - width // 5, max(map(len, long_texts)) - width + len(ELLIPSIS))
        return truncate(ELLIPSIS + text[start:] if start > len(ELLIPSIS) else text, width)

    def shorten(text: str) -> str:
        if last + third <= max_characters - len(ELLIPSIS):
            return truncate(text, max_characters)
        if last - first <= third or len(text) < last:
            return window(text, first, max_characters)
        head = window(text, first, max_characters // 2).removesuffix(ELLIPSIS)
        return head + window(text, last, max_characters - len(head))

    return [shorten(text) if text in long_texts else text for text in texts]


def is_shortened_sample(value: object) -> bool:
    """Whether a value in an undo's document appears to be shortened JSON text, which needs no further quotes."""
    if not isinstance(value, str):
        return False
    return value.startswith(ELLIPSIS) or (ELLIPSIS in value[MAX_SAMPLE_CHARACTERS // 3 :] and value[0] in '"[{')


def _first_difference(one: str, other: str) -> int:
    """Skips equal blocks, because values may have megabytes. The texts must differ."""
    at, block = 0, 256
    while one[at : at + block] == other[at : at + block]:
        at += block
    while one[at : at + 1] == other[at : at + 1]:
        at += 1
    return at
