"""Divides a long text for targets that limit its length, without cutting a `command`."""

import re
from collections.abc import Iterator
from typing import Final

_WORD: Final = re.compile(r"(?:`[^`]*`|\S)+")  # a command counts as one word


def length_of(text: str) -> int:
    """Counts UTF-16 code units, as JavaScript does. No receiver counts more."""
    return len(text.encode("utf-16-le", "replace")) // 2


def sentences(text: str) -> Iterator[str]:
    words: list[str] = []
    for word in _WORD.findall(text):
        if words and words[-1].endswith(".") and word[0].isupper():
            yield " ".join(words)
            words = []
        words.append(word)
    if words:
        yield " ".join(words)


def split_text(text: str, limit: int) -> Iterator[str]:
    """Yields parts of at most `limit`. It splits between sentences, or else between words, or else anywhere."""
    if length_of(text) <= limit:
        yield text
        return
    part = ""
    for piece in _pieces(text, limit):
        if part and length_of(part) + 1 + length_of(piece) > limit:
            yield part
            part = ""
        part = f"{part} {piece}" if part else piece
    yield part


def _pieces(text: str, limit: int) -> Iterator[str]:
    for sentence in sentences(text):
        for piece in [sentence] if length_of(sentence) <= limit else _WORD.findall(sentence):
            size = limit if length_of(piece) == len(piece) or length_of(piece) <= limit else limit // 2
            yield from (piece[start : start + size] for start in range(0, len(piece), size))
