"""A file that is not UTF-8 is read correctly, or refused with readings that can be checked."""

import io
import re

import pytest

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


def read(data, chunk=1 << 20, choose=None):
    """Returns the text and the notes."""
    stream, notes = io.BytesIO(data), []
    text = TextDecoder(lambda size: stream.read(min(size, chunk)), "t.csv", note=notes.append, choose=choose)
    return b"".join(iter(lambda: text.read(1 << 20), b"")).decode(), notes


def table(words):
    return "id,name\r\n" + "".join(f"{number},{word}\r\n" for number, word in enumerate(words))


@pytest.mark.sampled
@pytest.mark.parametrize(("words", "encoding"), SAMPLES, ids=[encoding for _, encoding in SAMPLES])
def test_text_is_never_garbled(words, encoding):
    for chosen in [words, words * 40, *([word] * count for word in words for count in (1, 50))]:
        try:
            assert read(table(chosen).encode(encoding))[0] == table(chosen)
        except UnfitArchive as refused:
            assert "--encoding" in refused.hint


@pytest.mark.parametrize("chunk", [3, 1 << 20])
@pytest.mark.parametrize(
    ("words", "encoding"),
    [
        ("Поставщик Москва объем", "windows-1251"),
        ("東京 ゲーム やまだ 大阪です", "cp932"),
        ("Євген Єва Київ Ґалаґан Марія Харків", "windows-1251"),
        ("Jürgen Müller Straße Köln", "windows-1252"),
    ],
)
def test_clear_encoding_is_used_and_reported(words, encoding, chunk):
    text, [note] = read(table(words.split() * 9).encode(encoding), chunk)
    assert text == table(words.split() * 9) and encoding in note


def test_digits_do_not_make_an_encoding_uncertain():
    text = table([word + ",123456" * 20 for word in ["東京", "ゲーム", "やまだ", "大阪です", "りんご", "白菜"] * 20])
    assert read(text.encode("cp932"))[0] == text


AMBIGUOUS = table(["José", "x" * 200 + "Muñoz", "María", "Málaga"] * 9)


def test_close_readings_are_shown_on_words_that_differ():
    with pytest.raises(UnfitArchive, match="line 2") as refused:
        read(AMBIGUOUS.encode("windows-1252"))
    readings = dict(re.findall(r"--encoding (\S+) gives (.*)", refused.value.hint))
    assert "Muñoz" in readings["windows-1252"] and "Muńoz" in readings["windows-1250"]
    assert len(set(readings.values())) == len(readings)


def test_chosen_reading_is_used():
    def choose(name, readings):
        return next(reading for reading in readings if reading.encoding == "windows-1252")

    assert read(AMBIGUOUS.encode("windows-1252"), choose=choose) == (AMBIGUOUS, [])
    with pytest.raises(UnfitArchive):
        read(AMBIGUOUS.encode("windows-1252"), choose=lambda name, readings: None)


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_utf16_needs_no_byte_order_mark(encoding):
    assert read(table(["Müller", "Köln"]).encode(encoding), 3)[0] == table(["Müller", "Köln"])


@pytest.mark.parametrize("chunk", [5, 1000])
def test_damaged_utf8_is_not_taken_for_another_encoding(chunk):
    with pytest.raises(UnfitArchive, match="line 3"):
        read("Köln\nZürich\n".encode() + "Müller\n".encode("windows-1252"), chunk)
