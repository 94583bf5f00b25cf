"""Asks chardet which encoding a sample has, and describes the readings if it cannot tell.

A confidence says little by itself, because it falls with the share of digits and ASCII letters. What counts is the lead
of the best reading over the next one that gives other text.
"""

import codecs
import re
import unicodedata
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

MIN_LEAD: Final = 2  # a factor of 1.5 garbles 3 of 1,365 generated lists of names and cities, and 2 none
MIN_WORDS: Final = 3  # different ones; a single Russian word can have such a lead as Hebrew
MAX_READINGS: Final = 6
_WESTERN: Final = "windows-1252"  # so common that its lead counts with fewer words, and that it is always offered
# These are offered, but never chosen. Without them, half of their files would be garbled as a Windows code page. As
# rivals, they would make most Windows files ambiguous, so they count only as the best guess, or with few words.
_LEGACY: Final = (
    "iso8859-2",
    "iso8859-5",
    "iso8859-7",
    "iso8859-15",
    "cp737",
    "cp850",
    "cp852",
    "cp857",
    "cp866",
    "mac-cyrillic",
    "mac-roman",
)
_EXAMPLE_WORDS: Final = 3
_EXAMPLE_CHARACTERS: Final = 30
_LETTERS: Final = re.compile(rb"[A-Za-z\x80-\xff]+")
_MULTI_BYTE_WORD: Final = re.compile(rb"[\x80-\xff]{3,}")  # the "èv" of "Genève" is a character of Big5 too
_CELL: Final = re.compile(rb'[^\t\r\n,;"]+')  # these separators are never part of a multi-byte character


@dataclass(frozen=True)
class Reading:
    """An encoding that a file may have, and some of the file's words in it."""

    encoding: str
    words: tuple[str, ...]

    def __str__(self) -> str:
        return f"--encoding {self.encoding} gives {', '.join(map(repr, self.words))}"


@dataclass(frozen=True)
class _Guess:
    encoding: str
    confidence: float
    is_multi_byte: bool


def plausible_readings(sample: bytes) -> list[Reading]:
    """Returns the readings of a sample that is not UTF-8, the likeliest first. A single one is unambiguous."""
    guesses = _guesses(sample)
    if not guesses:
        return []
    encodings = [guesses[0].encoding] if _is_clear(guesses, sample) else _candidates(guesses)
    return list(map(Reading, encodings, _examples(sample, encodings), strict=True))


def _is_clear(guesses: Sequence[_Guess], sample: bytes) -> bool:
    best, *others = guesses
    if not others:
        return True
    if best.encoding in _LEGACY:
        return False
    if "¤" in sample.decode(best.encoding, "replace"):  # hardly ever meant: ISO's code pages have € in its place
        return False
    words = (_MULTI_BYTE_WORD if best.is_multi_byte else _LETTERS).findall(sample)
    if len({word for word in words if not word.isascii() and not _is_garbled(word, best)}) >= MIN_WORDS:
        others = [one for one in others if one.encoding not in _LEGACY]
    elif best.encoding != _WESTERN:
        return False
    return all(best.confidence >= MIN_LEAD * one.confidence for one in others)


def _is_garbled(word: bytes, guess: _Guess) -> bool:
    """Whether a rarer encoding puts other signs among Latin letters, as Arabic does to "Müller" in a DOS code page."""
    if guess.encoding == _WESTERN:
        return False
    is_latin = {unicodedata.name(one, "").startswith("LATIN") for one in word.decode(guess.encoding, "replace")}
    return is_latin == {True, False}


def _candidates(guesses: Sequence[_Guess]) -> list[str]:
    """Returns the encodings that are close to the best guess, or to the best common one, and the most common of all."""
    common = [one for one in guesses if one.encoding not in _LEGACY]
    close = [one for one in common if one.confidence * MIN_LEAD > common[0].confidence]
    close += [one for one in guesses if one.confidence * MIN_LEAD > guesses[0].confidence]
    western = [one for one in guesses if one.encoding == _WESTERN]
    chosen = list(dict.fromkeys([guesses[0], *western, *close, guesses[1]]))[:MAX_READINGS]
    return [one.encoding for one in guesses if one in chosen]


def _guesses(sample: bytes) -> list[_Guess]:
    """Returns chardet's best guess for each text that the sample can be decoded to, the likeliest first."""
    import chardet  # loads its language models, which UTF-8 files never need
    from chardet.registry import REGISTRY

    common = [name for name, info in REGISTRY.items() if info.era & chardet.EncodingEra.MODERN_WEB]
    results = chardet.detect_all(
        sample,
        ignore_threshold=True,
        include_encodings=[*common, *_LEGACY],
        max_bytes=len(sample),
        prefer_superset=True,
        compat_names=False,
        no_match_encoding=None,
    )
    by_text: dict[str, _Guess] = {}
    for result in results:
        name = result["encoding"]
        if name is None or name in ("ascii", "utf-8"):
            continue
        try:
            text = codecs.getincrementaldecoder(name)().decode(sample)  # the sample may end within a character
        except UnicodeError:
            continue
        name = re.sub("^cp(?=125)", "windows-", name)
        first = by_text.setdefault(text, _Guess(name, result["confidence"], is_multi_byte=len(text) < len(sample)))
        if name == _WESTERN or (first.encoding in _LEGACY and name not in _LEGACY):  # the better-known name
            by_text[text] = replace(first, encoding=name)
    return list(by_text.values())


def _examples(sample: bytes, encodings: Sequence[str]) -> list[tuple[str, ...]]:
    """Returns the same few words in each encoding, chosen so that they tell the encodings apart."""
    if encodings[0].startswith("utf-"):  # UTF-16 and UTF-32 cannot be split into words before they are decoded
        return [
            (sample.decode(name, "replace").partition("\n")[0].strip()[:_EXAMPLE_CHARACTERS],) for name in encodings
        ]
    telling: list[tuple[str, ...]] = []
    others: list[tuple[str, ...]] = []
    told_apart = 1
    for spellings in _spellings(sample, encodings):
        if (count := len(set(zip(*telling, spellings, strict=True)))) > told_apart:
            telling.append(spellings)
            told_apart = count
        elif len(others) < _EXAMPLE_WORDS and (len(encodings) == 1 or len(set(spellings)) > 1):
            others.append(spellings)
        if told_apart == len(encodings) and len(telling) + len(others) >= _EXAMPLE_WORDS:
            break
    words = [*telling, *others][: max(_EXAMPLE_WORDS, len(telling))]
    return [tuple(spellings[at] for spellings in words) for at in range(len(encodings))]


def _spellings(sample: bytes, encodings: Sequence[str]) -> Iterator[tuple[str, ...]]:
    """Yields each cell that is not ASCII, in all encodings. A long one is cut around the first difference."""
    for word in dict.fromkeys(_CELL.findall(sample)):
        if word.isascii():
            continue
        texts = [word.decode(name, "replace").strip(" ") for name in encodings]
        differs_at = next((at for at, column in enumerate(zip(*texts, strict=False)) if len(set(column)) > 1), 0)
        start = 0 if differs_at < _EXAMPLE_CHARACTERS else differs_at - _EXAMPLE_CHARACTERS // 2
        yield tuple(text[start : start + _EXAMPLE_CHARACTERS] for text in texts)
