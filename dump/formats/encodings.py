"""Determines the encoding of a text that is not UTF-8.

Almost any bytes decode without an error in a single-byte encoding, so a wrong guess stores garbled text. Windows-1252
is chosen if its words are spelled as in Western Europe. Any encoding is chosen if its words are plausible, and the
detector prefers it by a wide margin to every other plausible reading. Otherwise the user sees the same word in each
candidate, and decides.
"""

from __future__ import annotations

import codecs
import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from rewinddb.dump.formats.western_spelling import western_spellings

ENCODINGS: Final = {  # as they are typed after --encoding, the most common first
    "windows-1252": "Excel in Western Europe",
    "windows-1250": "Excel in Central Europe",
    "mac-roman": "Excel for Mac",
    "cp850": "MS-DOS in Western Europe",
    "windows-1251": "Cyrillic",
    "cp866": "MS-DOS, Cyrillic",
    "windows-1253": "Greek",
    "windows-1254": "Turkish",
    "shift_jis": "Japanese",
    "cp932": "Japanese on Windows",
    "gb18030": "Chinese",
    "euc-kr": "Korean",
    "cp949": "Korean on Windows",
    "koi8-r": "Cyrillic on Unix",
    "cp437": "MS-DOS in the United States",
    "cp852": "MS-DOS in Central Europe",
    "cp857": "MS-DOS, Turkish",
    "cp737": "MS-DOS, Greek",
    "iso-8859-2": "Central Europe on Unix",
    "windows-1255": "Hebrew",
    "windows-1256": "Arabic",
    "windows-1257": "Baltic",
    "cp874": "Thai",
    "big5": "Traditional Chinese",
    "euc-jp": "Japanese on Unix",
    "iso-8859-15": "Western Europe on Unix",
    "iso-8859-5": "Cyrillic, ISO",
    "iso-8859-7": "Greek on Unix",
    "koi8-u": "Ukrainian on Unix",
    "windows-1258": "Vietnamese",
    "iso-8859-16": "Romanian on Unix",
    "cp1125": "MS-DOS, Ukrainian",
    "kz1048": "Kazakh",
}
SAMPLE_BYTES: Final = 256 << 10
_MAX_SUGGESTIONS: Final = 6
_MAX_WORDS: Final = 2000
_MAX_WORD_BYTES: Final = 200
_MAX_EXCERPT: Final = 40
_WESTERN: Final = "windows-1252"  # by far the most common, so it needs less evidence than the others
_PLAUSIBLE: Final = 0.8  # of the best candidate's share of plausible words
_CLEAR_MARGIN: Final = 3.0  # the factor by which the detector has to prefer one candidate to another,
_CLEAR_WORDS: Final = 2  # in at least so many words that they read differently
_CLEAR_BYTES: Final = 12  # the bytes that are not ASCII, below which only _WESTERN can be clear
_WESTERN_PRIOR: Final = 1.5  # where the detector is in doubt, the most common encoding is listed first
_WESTERN_SHARE: Final = 0.75  # foreign names and typing errors make up the rest
_FIELD: Final = re.compile(rb"[^\s,;\"']+")
_INVISIBLE: Final = re.compile(r"[\u00a0\u00ad\u3000]")  # no-break space, soft hyphen, ideographic space
_BEYOND_ASCII: Final = re.compile(r"[a-zA-Z]*[^\x00-\x7f](?:[a-zA-Z]|[^\x00-\x7f])*")
_LATIN: Final = r"a-zA-Z\u00c0-\u024f"
_LETTERS: Final = re.compile(r"[^\W\d_]+")
# Signs of units and amounts, which Unicode counts as letters or which stand within words: µg/m³, 1½, nº
_UNIT_SIGN: Final = re.compile(
    r"(?<![^\W\d])(?:µ(?=[a-zA-Z]{0,3}(?:\b|[²³]))|[a-zA-Z]{0,2}[²³¹ºª]\b|[¼½¾\u00d7÷¢‰])"
    r"|(?<=[a-zA-Z])\u00b4(?=[a-zA-Z])"  # an accent that is typed as an apostrophe
)
_ONE_SCRIPT: Final = re.compile(rf"[{_LATIN}]+|[^{_LATIN}]+|[a-zA-Z]*(?:[\u3000-\ud7ff]{{2,}}+[a-zA-Z]*)++")
_SYMBOL_IN_WORD: Final = re.compile(
    r"[^\W\d_][^\w\x00-\x7f\u00a0\u0300-\u036f\u0e00-\u0e7f\u2013\u2014\u2019\u2026\u3000-\uffff][^\W\d_]"
)
_LATIN_AND_THAI: Final = re.compile(r"[a-zA-Z][\u0e00-\u0e7f]")  # whose vowel marks are not letters
_ONLY_ACCENTS: Final = re.compile(r"[\u00c0-\u024f]{6}")  # another script, read as Latin
_RARE_SYMBOL: Final = re.compile(
    r"[^\w\x00-\x7f\u00a0\u0300-\u036f\u0e00-\u0e7f\u2010-\u2027\u3000-\uffff«»€£¥°§©®™№¿¡±·]"
)


@dataclass
class EncodingCandidate:
    """One way to read a sample. encodings: all that give these words, the most common first."""

    words: tuple[str, ...]
    encodings: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class EncodingDetection:
    """The plausible candidates, the likeliest first. is_clear: the first one can be used without asking."""

    candidates: list[EncodingCandidate]
    is_clear: bool

    def hint(self) -> str:
        """Returns a hint that shows one word as each candidate decodes it."""
        shown = self.candidates[:_MAX_SUGGESTIONS]
        if not shown:
            return "Name its encoding with --encoding, such as utf-16."
        position = max(range(len(shown[0].words)), key=lambda at: len({candidate.words[at] for candidate in shown}))
        choices = [
            f"--encoding {name} ({ENCODINGS[name]}) reads {candidate.words[position][:_MAX_EXCERPT]!r}"
            for candidate in shown
            for name in candidate.encodings[:1]
        ]
        return f"Choose the encoding that gives the right text: {'; '.join(choices)}; or name another one."


def detect_encoding(sample: bytes, among: Iterable[str] = ENCODINGS) -> EncodingDetection:
    """Ranks encodings for a sample that begins at a character boundary and may end anywhere."""
    fields = (match[0][:_MAX_WORD_BYTES] for match in _FIELD.finditer(sample) if not match[0].isascii())
    words = list(dict.fromkeys(islice(fields, _MAX_WORDS)))
    by_words: dict[tuple[str, ...], EncodingCandidate] = {}
    for name in among:
        if (decoded := _decode(words, name)) and _can_decode(sample, name):
            by_words.setdefault(decoded, EncodingCandidate(decoded)).encodings.append(name)
    if not by_words:
        return EncodingDetection([], is_clear=False)
    shares = {decoded: sum(map(_is_plausible, decoded)) / len(decoded) for decoded in by_words}
    best = max(shares.values())
    candidates = [candidate for candidate in by_words.values() if shares[candidate.words] >= _PLAUSIBLE * best]
    is_from_mac = b"\r" in sample and b"\n" not in sample  # only classic Mac programs end lines with CR
    expected = {_WESTERN, "mac-roman"} if is_from_mac else {_WESTERN}
    if best >= _PLAUSIBLE and len(candidates) == 1 and not expected.isdisjoint(candidates[0].encodings):
        return EncodingDetection(candidates, is_clear=True)
    for candidate in by_words.values():
        if _WESTERN in candidate.encodings and _is_western(candidate, candidates):
            return EncodingDetection([candidate, *(one for one in candidates if one is not candidate)], is_clear=True)

    confidences = _confidences(words)
    candidates.sort(key=lambda one: -confidences[one.words] * (_WESTERN_PRIOR if _WESTERN in one.encodings else 1))
    if is_from_mac:
        candidates.sort(key=lambda candidate: "mac-roman" not in candidate.encodings)
    first, *others = candidates
    western = [one for one in by_words.values() if _WESTERN in one.encodings and one not in candidates]
    is_clear = (
        shares[first.words] >= max(best, _PLAUSIBLE)
        and (_WESTERN in first.encodings or sum(byte >= 0x80 for word in words for byte in word) >= _CLEAR_BYTES)
        and confidences[first.words] == max(confidences.values()) > 0
        and all(_outweighs(first, other, words) for other in others)
    )
    return EncodingDetection([*candidates[: _MAX_SUGGESTIONS - len(western)], *western], is_clear)


def _is_western(western: EncodingCandidate, rivals: list[EncodingCandidate]) -> bool:
    """Whether most words have a Western spelling: of all, and of those that each rival reads differently."""
    spellings = western_spellings(western.words)
    contested = [
        [is_usual for is_usual, own, other in zip(spellings, western.words, rival.words, strict=True) if own != other]
        for rival in rivals
    ]
    return all(sum(words) >= _WESTERN_SHARE * len(words) for words in (spellings, *contested))


def _outweighs(candidate: EncodingCandidate, other: EncodingCandidate, words: list[bytes]) -> bool:
    """Whether the words in which two readings differ clearly speak for the first."""
    differing = [row for row in zip(words, candidate.words, other.words, strict=True) if row[1] != row[2]]
    raw, own, others = zip(*differing, strict=True)
    if len({part for word in own for part in _BEYOND_ASCII.findall(word)}) < _CLEAR_WORDS:
        return False
    if not any(map(_is_plausible, others)):
        return True
    if all(map(_is_plausible, others)) and any(map(_UNIT_SIGN.search, others)):
        return False  # the detector knows languages, and takes any letters for likelier than units
    confidences = _confidences(raw)
    return confidences[own] > _CLEAR_MARGIN * confidences[others]


def _confidences(words: Sequence[bytes]) -> defaultdict[tuple[str, ...], float]:
    """Returns the detector's confidence in each reading of the words, in all encodings that it knows.

    Limited to our candidates, it would report the best wrong one when the right one is missing.
    """
    import chardet  # loads its language models, which UTF-8 files never need

    confidences: defaultdict[tuple[str, ...], float] = defaultdict(float)
    for result in chardet.detect_all(b" ".join(words), ignore_threshold=True, compat_names=False):
        if result["encoding"] and (decoded := _decode(words, result["encoding"])):
            confidences[decoded] = max(confidences[decoded], result["confidence"])
    return confidences


def _can_decode(sample: bytes, encoding: str) -> bool:
    """Words alone do not show this: they are only a part of the sample, and each may end within a character."""
    try:
        codecs.getincrementaldecoder(encoding)().decode(sample)
    except UnicodeError:
        return False
    return True


def _decode(words: Sequence[bytes], encoding: str) -> tuple[str, ...] | None:
    """Returns None unless all words are printable text in the encoding. A word may be cut within a character."""
    try:
        decoded = tuple(codecs.getincrementaldecoder(encoding)().decode(word) for word in words)
    except UnicodeError:
        return None
    return decoded if all(_INVISIBLE.sub("", word).isprintable() for word in decoded) else None


def _is_plausible(word: str) -> bool:
    """Whether each run of letters has one script and a usual capitalization, and the symbols are usual ones."""
    if word.isascii():
        return False
    word = _UNIT_SIGN.sub(" ", word)
    if any(pattern.search(word) for pattern in (_RARE_SYMBOL, _SYMBOL_IN_WORD, _LATIN_AND_THAI, _ONLY_ACCENTS)):
        return False
    return all(
        run.isascii() or (_ONE_SCRIPT.fullmatch(run) and (run[1:] == run[1:].lower() or run.replace("ß", "").isupper()))
        for run in _LETTERS.findall(word)
    )
