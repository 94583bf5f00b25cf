"""A file that is not UTF-8 is read correctly, or refused with the right encoding among the choices."""

import io
import re

import pytest

from rewinddb.dump.formats import text_decoder
from rewinddb.dump.formats.encodings import detect_encoding
from rewinddb.dump.formats.text_decoder import TextDecoder
from rewinddb.model.errors import UnfitArchive

WORDS = {
    "Müller Genève Besançon Straße José Muñoz Ångström": ("windows-1252", "cp850", "mac-roman"),
    "Plzeň č. částka město Dvořák Šťastný": ("windows-1250", "cp852", "iso-8859-2"),
    "Łódź Kraków Gdańsk Wałęsa Świętokrzyska": ("windows-1250", "cp852"),
    "Şişli İstanbul Çağrı Şanlıurfa": ("windows-1254", "cp857"),  # noqa: RUF001
    "Rīga Liepāja Jēkabpils Šiauliai namų": ("windows-1257",),
    "Поставщик Москва объем Иванов улица": ("windows-1251", "cp866", "koi8-r"),
    "Αθήνα Θεσσαλονίκη Πάτρα όνομα": ("windows-1253", "cp737"),
    "ירושלים חיפה שלום": ("windows-1255",),
    "東京 ゲーム やまだ 大阪です": ("shift_jis", "euc-jp"),
    "北京 上海市 中华人民共和国 广州": ("gb18030",),
    "서울 부산 대한민국 인천광역시": ("euc-kr",),
}
SAMPLES = [(words.split(), encoding) for words, encodings in WORDS.items() for encoding in encodings]


def read(data, chunk=1 << 20):
    """Returns the text and the notes."""
    stream, notes = io.BytesIO(data), []
    text = TextDecoder(lambda size: stream.read(min(size, chunk)), "t.csv", note=notes.append)
    return b"".join(iter(lambda: text.read(1 << 20), b"")).decode(), notes


def table(words):
    return "id,name\r\n" + "".join(f"{number},{word}\r\n" for number, word in enumerate(words))


@pytest.mark.sampled
@pytest.mark.parametrize(("words", "encoding"), SAMPLES, ids=[encoding for _, encoding in SAMPLES])
def test_text_is_never_garbled_and_the_right_reading_is_offered(words, encoding):
    for chosen in [words, *([word] for word in words)]:
        try:
            assert read(table(chosen).encode(encoding))[0] == table(chosen)
        except UnfitArchive as refused:
            assert len(chosen) == 1 or any(repr(word) in refused.hint for word in chosen)


@pytest.mark.parametrize("chunk", [3, 1 << 20])
@pytest.mark.parametrize(
    ("words", "encoding"),
    [
        ("Müller Köln Straße Café", "windows-1252"),
        ("Поставщик Москва объем", "cp866"),
        ("Поставщик Москва объем", "windows-1251"),
        ("東京 ゲーム やまだ 大阪です", "shift_jis"),
    ],
)
def test_clear_encoding_is_used_and_reported(words, encoding, chunk):
    text, [note] = read(table(words.split()).encode(encoding), chunk)
    assert text == table(words.split()) and encoding in note


def test_encodings_that_agree_at_first_are_compared_again_where_they_differ(monkeypatch):
    monkeypatch.setattr(text_decoder, "SAMPLE_BYTES", 100)
    start = "Müller\nKöln\nStraße\nCafé\n" + "x\n" * 200
    with pytest.raises(UnfitArchive, match="částka"):
        read((start + "částka\n").encode("windows-1250"), chunk=100)


@pytest.mark.parametrize("chunk", [5, 1000])
def test_damaged_utf8_is_not_taken_for_another_encoding(chunk):
    with pytest.raises(UnfitArchive, match="line 3"):
        read("Köln\nZürich\n".encode() + "Müller\n".encode("windows-1252"), chunk)


def test_one_word_in_several_fields_is_not_enough_evidence():
    with pytest.raises(UnfitArchive, match="Gdańsk"):
        read('a|b\n"The ""Gdańsk"" album"|1\nGdańsk|2\n'.encode("cp852"))


def test_ideographic_space_is_text():
    text = table(["やまだ\u3000たろう", "ゲーム", "大阪です"])
    assert read(text.encode("cp932"))[0] == text


def test_units_are_not_taken_for_letters():
    with pytest.raises(UnfitArchive, match="µg/m³"):
        read("dust (µg/m³),ozone (µg/m³)\n1,2\n".encode("cp850"))


@pytest.mark.parametrize(
    "word",
    [
        "Empfänger",
        "Straße",
        "Genève",
        "Noël",
        "château",
        "Muñoz",
        "Conceição",
        "città",
        "Tromsø",
        "Århus",
        "£25",
        "(€)",
        "µg/m³",
        "°C",
        "d\u2019été",
        "“so”",
    ],
)
def test_one_western_word_is_enough(word):
    assert read(table([word]).encode("windows-1252"))[0] == table([word])


@pytest.mark.parametrize(
    "data",
    ["id,text\n1,天気がいい\n2,ｶｷｸｹｺ\n3,データ\n".encode("shift_jis"), "at,下午\n1,2\n".encode("gb18030")],
    ids=["shift_jis", "gb18030"],
)
def test_each_suggested_encoding_decodes_the_file(data):
    suggested = re.findall(r"--encoding (\S+)", detect_encoding(data).hint())
    assert suggested
    for encoding in suggested:
        assert data.decode(encoding).endswith("\n")
