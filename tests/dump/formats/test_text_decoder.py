"""Decoding users' files: byte order marks, named encodings, and mismatches."""

import codecs
import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.dump.formats.text_decoder import TextDecoder, parse_encoding
from rewinddb.model.errors import BadSetting, UnfitArchive


def read(data: bytes, encoding: str | None = None, chunk: int = 1 << 20) -> str:
    stream = io.BytesIO(data)
    text = TextDecoder(lambda size: stream.read(min(size, chunk)), "t.csv", encoding)
    parts = []
    while part := text.read(1 << 20):
        parts.append(part.decode("utf-8"))
    return "".join(parts)


@given(st.text(max_size=30).filter(lambda text: "\0" not in text), st.integers(1, 9))
def test_bom_determines_encoding(text: str, chunk: int) -> None:
    marks, text = text, text.lstrip("\ufeff")
    assert read(marks.encode("utf-8"), chunk=chunk) == text
    for encoding in ("utf-8-sig", "utf-16", "utf-32"):
        assert read(marks.encode(encoding), chunk=chunk) == text
        assert read(marks.encode(encoding), "cp1252", chunk=chunk) == text
    assert read(codecs.BOM_UTF16_BE + text.encode("utf-16-be"), chunk=chunk) == text


@pytest.mark.parametrize("chunk", [1, 4, 100])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_repeated_bom(encoding: str, chunk: int) -> None:
    assert read("\ufeff\ufeffid,name".encode(encoding), chunk=chunk) == "id,name"


@pytest.mark.parametrize("chunk", [1, 3, 100])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("Windows-1252", "Café €"),
        ("latin-1", "Café"),
        ("utf-16-le", "a,é"),
        ("cp1251", "Москва"),
        ("shift_jis", "東京"),
    ],
)
def test_named_encoding(name: str, text: str, chunk: int) -> None:
    encoding = parse_encoding(name)
    assert read(text.encode(encoding), encoding, chunk) == text


@pytest.mark.parametrize("name", ["ansi", "", "base64", "punycode", "unicode_escape", "a\0b"])
def test_unknown_encoding_is_rejected(name: str) -> None:
    with pytest.raises(BadSetting, match="Unknown encoding"):
        parse_encoding(name)


@pytest.mark.parametrize("chunk", [2, 5, 1000])
@pytest.mark.parametrize(
    ("data", "encoding", "reason"),
    [
        (b"a\n1\nCaf\xe9\n", None, "not UTF-8: see line 3.*\\n  --encoding "),
        ("Köln,Zürich\n".encode() + b"\xff\n", None, "see line 2"),
        (b"a\nCaf\xc3", None, "see line 2"),
        ("a,b\n1,é".encode("utf-16-le"), None, "not UTF-8.*\\n  --encoding utf-16-le"),
        ("a,b\n1,é".encode("utf-16-be"), None, "--encoding utf-16-be"),
        (b"a\nb\n\x81\n", "cp1252", "not cp1252 .*see line 3"),
        (codecs.BOM_UTF16_LE + b"a\0\n\0\0\xdca\0", None, "byte order mark.*see line 2"),
    ],
)
def test_wrong_encoding_is_rejected(data: bytes, encoding: str | None, reason: str, chunk: int) -> None:
    with pytest.raises(UnfitArchive, match=reason):
        read(data, encoding, chunk)


def test_utf8_declared_as_legacy_encoding_is_rejected() -> None:
    """It would decode without an error, as Ã©."""
    with pytest.raises(UnfitArchive, match=r"is UTF-8, not cp1252: see line 2\. Leave out --encoding"):
        read("a\né\n".encode(), "cp1252")
    with pytest.raises(UnfitArchive, match="is UTF-8, not cp1252"):  # the first chunk ends within the second character
        read("a line\néé\n".encode(), "cp1252", chunk=10)


@pytest.mark.parametrize("chunk", [1, 5, 1000])
def test_only_first_non_ascii_bytes_are_tested_for_utf8(chunk: int) -> None:
    assert read("a line\né and then Ã©".encode("cp1252"), "cp1252", max(chunk, 5)) == "a line\né and then Ã©"
    assert read("é".encode(), "cp1251", chunk) == "Г©", "which may be meant"
    assert read("a line\né\ufeff".encode(), "utf-8-sig", chunk) == "a line\né\ufeff"


def test_error_shows_line_and_word_with_cr_line_endings() -> None:
    with pytest.raises(UnfitArchive, match=r"(?s)see line 3\. .*mac-roman gives 'François'"):
        read("name\rAnn\rFrançois\r".encode("mac-roman"))


def test_truncated_character_is_rejected() -> None:
    for data, encoding in (("a\n東".encode("shift_jis"), "shift_jis"), ("a\nb".encode("utf-16"), None)):
        with pytest.raises(UnfitArchive, match="see line 2"):
            read(data[:-1], encoding)
