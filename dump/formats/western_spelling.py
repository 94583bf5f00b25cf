"""Recognizes words that are spelled as in Western Europe.

Windows-1252 reads text in other code pages without an error, but puts letters where no Western language has them:
`Plzeň` becomes `Plzeò`, and `Gdańsk` becomes `Gdañsk`. A statistical detector needs far more text to notice that than
the few names in a typical table.
"""

from __future__ import annotations

import re
from typing import Final

_ALPHABETS: Final = tuple(
    map(
        frozenset,
        ("äöüßé", "àâçéèêëîïôùûœ", "áéíóúñü", "áàâãçéêíóôõú", "àèéìòù", "æøåé", "åäöéž", "àçèéíïòóúü", "áðéíóúþæö"),
    )
)
_VOWEL: Final = "[aeiouáéíóú]"
_CONSONANT: Final = "[b-df-hj-np-tv-zç]"
_USUAL_POSITIONS: Final = (  # each with the letter of another code page that has the same byte
    "[öüéíóúô]",
    "(?<![aou])ä|(?<![aeiou])å|(?<=[lmt]e)å",  # ń and ň in MS-DOS
    "(?<!a)(?<!ei)(?<!ro)á|(?<=ro)á(?=c)",  # ß in MS-DOS
    "(?<=[aeiouäöü])ß",
    r"\bà\b|(?:(?<=[it]t)|(?<=éj|il|gi|ar|er|ap|el|rr)|(?<=iet))à\b|à(?=ndi|ria|lia|cia|nia|ti[cv])",  # ą
    r"â(?=t[eéir]|[mn][bcdegp]|mara|ch|ce|le|lo|g[eé]|bl|ni[ac]|qu)",  # ā
    "ç(?=[aouãõâáúû])",  # ē
    rf"\bè\b|(?<=ff|io)è\b|(?:(?<={_CONSONANT})|(?<=[iu]))è(?=(?:[b-dfgl-nr-tvz][hlnr]?|qu|gu)e|s\b|ncia|ria)",  # č
    r"ê(?=t(?:[eér]|s?\b)|m[ei]|n[ec]|ni[ao]|ch|ve|le|s\b)|(?<=oc)ê\b",  # ę
    "(?<=[aeiou])[ëï]",  # ė, ď
    r"(?:(?<=[eor]d)|(?<=os|rl)|(?<=\bs))ì\b",  # ě
    r"(?<=[ao])î(?=[tnc])|\bî(?=le)|(?<=\bn)î(?=m)",  # ī
    rf"(?<={_VOWEL})ñ(?={_VOWEL})",  # ń
    r"(?:(?<=[lr])|(?<=pu|ci))ò\b",  # ň
    "ã(?=[oe])|(?<=nh|aç)ã|õ(?=es)",  # ă, ő
    r"(?:(?<=[oi])|(?<=\bper))ù\b",  # ů
    r"(?<=o)û|(?<=br)û(?=l)|(?<=\b[sm])û(?=re|r\b)",  # ű, ū
    rf"(?<!{_VOWEL})(?!\bæ(?:[glms]|mol)\b)[æø](?={_CONSONANT})|ø(?=e[rn](?:nes?)?\b|y)",  # ć, ř, and µ in MS-DOS
    r"(?<=ms|od|lj|sj|sn)ø\b|(?<=tr|kn)æ\b",  # ų, ę
    r"\bþ(?=[óú])|(?:(?<=[óú])|(?<=[óú]r)|(?<=jör))ð",  # ş, ğ
    "(?<=d)ž(?=[aeiou])",
    "œ(?=u|il)",  # ś
)
_USUAL_LETTER: Final = re.compile("|".join(_USUAL_POSITIONS))
_LETTER: Final = r"[^\W\d_]"
_USUAL_SYMBOL: Final = re.compile(
    "|".join(
        (
            rf"(?<!{_LETTER})[€£¥§©±‰½¼¾\u00d7•·«»\u2013\u2014…](?!{_LETTER})",
            r"(?<=\b[kKMT])€|£(?=(?:[kmMs]|bn)\b)",
            rf"(?:(?<!{_LETTER})|(?<=\b[nN]))°(?=[CFNSEW]?(?!{_LETTER}))|(?:(?<=[\d.])|(?<=\b[nNM]))[ºª]",
            rf"(?:(?<=[\W\d][ms])|(?<=^m)|(?<=[kcdm]m))[²³](?!{_LETTER})|(?<!{_LETTER})µ(?=(?:[glmsLS]|mol)\b)",
            rf"(?<=[a-z])[®™](?!{_LETTER})|(?<=[a-z])\u2013(?=[A-Z\d])",
            r"(?<=\w)[\u2019\u00b4](?=(?:s|t|ll|re|ve)\b)|(?:(?<=\b[ldnjcLDO])|(?<=qu))[\u2019\u00b4](?=\w\w\w|[A-Z]|un)",
            r"(?<=s)\u2019(?!\w)|(?<![a-zé])\u00a0(?![a-z])|(?<!\w)[¿¡](?=[A-Z][a-zó])",
        )
    )
)
_DOUBTFUL_SYMBOL: Final = re.compile(r"[\u00a0…\u2019\u2013\u2014]")  # letters in MS-DOS and on a Mac
_OPENING_QUOTE: Final = re.compile(r"(?<!\w)[\u2018“„«](?=\S)")
_CLOSING_QUOTE: Final = re.compile(r"(?<=\S)[\u2019”“»](?!\w)")
_RUN: Final = re.compile(r"[a-zA-Z\x80-\U0010ffff]+")


def western_spellings(words: tuple[str, ...]) -> list[bool]:
    """Returns for each word of a text whether a Western European language could have it."""
    if any(map(_OPENING_QUOTE.search, words)) and any(map(_CLOSING_QUOTE.search, words)):
        words = tuple(_CLOSING_QUOTE.sub(" ", _OPENING_QUOTE.sub(" ", word)) for word in words)
    others = [word for word in words if not _DOUBTFUL_SYMBOL.search(word)]
    if others and all(map(_is_western_word, others)):
        words = tuple(_DOUBTFUL_SYMBOL.sub(" ", word) for word in words)
    return list(map(_is_western_word, words))


def _is_western_word(word: str) -> bool:
    if re.search(r"\bè\.", word):  # `č.`, for "number" in Czech and Slovak
        return False
    return all(map(_is_western, _RUN.findall(_USUAL_SYMBOL.sub(" ", word))))


def _is_western(run: str) -> bool:
    if run.isascii() or run in ("à", "è", "é", "å", "Ø"):
        return True
    lower = run.lower()
    letters = {letter for letter in lower if not letter.isascii()}
    return (
        (
            run[1:] == lower[1:]
            or run.replace("ß", "").isupper()
            or re.fullmatch(r"(?:[A-Z]*[a-zß-ÿ]{2,}+)+", run) is not None
        )
        and len(letters) < len(set(lower))
        and any(letters <= alphabet for alphabet in _ALPHABETS)
        and _USUAL_LETTER.sub("", lower).isascii()
    )
