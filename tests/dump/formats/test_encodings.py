"""A file that is not UTF-8 is read correctly, or refused with a guess that can be checked."""

import io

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


def read(data, chunk=1 << 20):
    """Returns the text and the notes."""
    stream, notes = io.BytesIO(data), []
    text = TextDecoder(lambda size: stream.read(min(size, chunk)), "t.csv", note=notes.append)
    return b"".join(iter(lambda: text.read(1 << 20), b"")).decode(), notes


def table(words):
    return "id,name\r\n" + "".join(f"{number},{word}\r\n" for number, word in enumerate(words))


@pytest.mark.sampled
@pytest.mark.parametrize(("words", "encoding"), SAMPLES, ids=[encoding for _, encoding in SAMPLES])
def test_text_is_never_garbled(words, encoding):
    for chosen in [words, words * 40, *([word] for word in words)]:
        try:
            assert read(table(chosen).encode(encoding))[0] == table(chosen)
        except UnfitArchive as refused:
            assert "--encoding" in refused.hint


@pytest.mark.parametrize("chunk", [3, 1 << 20])
@pytest.mark.parametrize(
    ("words", "encoding"),
    [
        ("Поставщик Москва объем", "ibm866"),
        ("東京 ゲーム やまだ 大阪です", "cp932"),
    ],
)
def test_clear_encoding_is_used_and_reported(words, encoding, chunk):
    text, [note] = read(table(words.split() * 9).encode(encoding), chunk)
    assert text == table(words.split() * 9) and encoding in note


def test_uncertain_guess_is_offered_with_the_text_that_it_gives():
    with pytest.raises(UnfitArchive, match=r"line 2.*'0,Łódź' is right, add --encoding windows-1250"):
        read(table(["Łódź", "Gdańsk", "Wałęsa", "Świętokrzyska"]).encode("windows-1250"))


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_utf16_needs_no_byte_order_mark(encoding):
    assert read(table(["Müller", "Köln"]).encode(encoding), 3)[0] == table(["Müller", "Köln"])


@pytest.mark.parametrize("chunk", [5, 1000])
def test_damaged_utf8_is_not_taken_for_another_encoding(chunk):
    with pytest.raises(UnfitArchive, match="line 3"):
        read("Köln\nZürich\n".encode() + "Müller\n".encode("windows-1252"), chunk)
