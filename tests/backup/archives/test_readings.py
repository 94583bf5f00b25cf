"""What people are shown of a text whose encoding they have to name."""

from __future__ import annotations

import pytest

from rewinddb.backup.archives.readings import ways_to_read


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        ("id;město;částka\r\n1;Plzeň;10\r\n", "windows-1250"),
        ("name\n1,François\n", "windows-1252"),
        ("id,name\r1,Ångström\r", "mac-roman"),
        ("имя,город\n", "windows-1251"),
        ("имя,город\n", "koi8-r"),
        ("όνομα\n", "windows-1253"),
        ("Şişli\n", "windows-1254"),
        ("東京,ゲーム\n", "shift_jis"),
        ("北京,上海\n", "gb18030"),
        ("서울,부산\n", "euc-kr"),
    ],
)
def test_the_right_encoding_is_named_with_a_word_as_it_is_meant(text: str, encoding: str) -> None:
    shown = ways_to_read(text.encode(encoding))
    way = next(part for part in shown.split("--encoding ") if part.startswith(f"{encoding} "))
    word = way.split(" reads ")[1].split("'")[1]
    assert word in text
    assert not word.isascii()


def test_encodings_with_the_same_letters_are_named_once() -> None:
    shown = ways_to_read("Café,Köln".encode("cp1252"))
    assert "windows-1252" in shown
    assert "windows-1250" not in shown


def test_letters_that_differ_are_shown() -> None:
    """The first word reads the same in both."""
    shown = ways_to_read("název;částka;".encode("cp1250"))
    assert "windows-1252 (Excel in Western Europe) reads 'èástka'" in shown
    assert "windows-1250 (Excel in Central Europe) reads 'částka'" in shown


def test_what_was_refused_is_not_proposed_again() -> None:
    text = "1,Fran\x8dois\r2,\x9cuvre\r".encode("latin-1")
    assert "windows-1252" not in ways_to_read(text, "cp1252")
    assert "mac-roman" in ways_to_read(text, "cp1252")
    assert ways_to_read(b"\x81\x00\x02\xff", "mac-roman").startswith("Name what it is in")


def named(text: bytes) -> list[str]:
    return [part.split()[0] for part in ways_to_read(text).split("--encoding ")[1:]]


def test_what_reads_like_no_word_is_left_out_and_no_more_than_six_are_shown() -> None:
    assert named("François,Köln".encode("cp1252")) == ["windows-1252"]
    assert len(named(b"\xe0\xf0\xe8\xe6")) == 6


@pytest.mark.parametrize(("end", "first"), [("\r", "mac-roman"), ("\r\n", "windows-1252"), ("", "windows-1252")])
def test_lines_that_end_as_on_a_mac_put_its_encoding_first(end: str, first: str) -> None:
    assert named(f"François{end}".encode("cp1252"))[0] == first
