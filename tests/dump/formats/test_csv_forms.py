"""The forms in which banks, brokers, statistics offices and spreadsheets export a table, and the hints for the rest."""

import re
import shlex

import pytest

from rewinddb.model.errors import UnfitArchive
from tests.dump.formats.kit import rows_of

TABLE = "day,payee,amount\n2024-05-02,Kiosk,-3.10\n2024-05-03,Fuel,-61.00\n"
ROWS = [
    {"day": "2024-05-02", "payee": "Kiosk", "amount": "-3.10"},
    {"day": "2024-05-03", "payee": "Fuel", "amount": "-61.00"},
]


def read(text, **options):
    return rows_of(text.encode(), **{"delimiter": None, **options})


def refusal(text, **options):
    with pytest.raises(UnfitArchive) as refused:
        read(text, **options)
    return refused.value


def follow_hint(text, **options):
    """Reads a refused file with the first options that its hint suggests."""
    suggested = re.search(r"--.*?(?=\. |\.$| reads| imports)", refusal(text, **options).hint)[0]
    words = shlex.split(suggested.replace("--no-header", ""))
    flags = dict(zip(words[::2], words[1::2], strict=True))
    if "--custom-header" in flags:
        options |= {"header": flags["--custom-header"].split(","), "has_header": "--no-header" not in suggested}
    if "--skip-lines" in flags:
        options["skip_lines"] = int(flags["--skip-lines"])
    return read(text, delimiter=flags.get("--delimiter"), **options)


@pytest.mark.parametrize(
    ("header", "row"),
    [
        ("port,2019,2020,2023", "Kiel,412,388,455"),
        ("port,2024,2023,2022", "Kiel,,388,455"),
        ("port,1990,2020", "Kiel,412,388"),
        ("port,2019,2020,2021", "Kiel,1950,2010,1980"),
        ("port,2023", "Kiel,41.2"),
        ("port,2024-01,2024-02,2024-03", "Kiel,4,5,"),
        ("port,1/22/20,1/23/20,1/24/20", "Kiel,4,,"),
        ("port,202401,202402,202403", "Kiel,4,5,3"),
        ("port,1Q2024,2Q2024", "Kiel,4,"),
        ("port,2021/22,2022/23", "Kiel,4,5"),
        ("port,0-14,15-64,65+", "Kiel,4,5,6"),
        ("sensor,pm10,no2", "roof,14,"),
        ("team,1,2,3", "Ajax,4,0,2"),
        ("0,1,2", "0.5,0.1,0.9"),
        ("day,00:00,00:30", "2024-05-02,1.5,1.7"),
        ("lines,0.01,0.02,0.05", "1,0.0101,0.0204,0.0526"),
        ("id,404,200", "7,12,3400"),
        ("# of items,name", "3,Ann"),
        ("id,yes,no", "en,yes,no"),
        ("name,unit", "name,none"),
        ("wort,genus", "wort,Neutrum"),
        ("path,md5", "logo,"),
        (",value", "0,7"),
    ],
)
@pytest.mark.parametrize("title", ["", "Report\n\n"])
def test_first_line_is_the_header(title, header, row):
    expected = {name: cell for name, cell in zip(header.split(","), row.split(","), strict=True) if cell}
    assert read(f"{title}{header}\n{row}\n") == [expected]


@pytest.mark.parametrize(
    "table",
    [
        "2024-05-02;Kiosk;-3.10\n2024-05-03;Fuel;-61.00",
        "2024-05-02;;-3.10;n/a\n2024-05-03;Fuel;-61.00;17",
        "2024-05-02;;-3.10;pending\n2024-05-03;Fuel;-61.00;17",
        "pending;open;2024-05-02;-3.10\n4;17;2024-05-03;-61.00",
        "2024-05-02;Opening;;;\n2024-05-03;Fuel;-61.00;17;EUR",
        "Ann;1990;2012\nBob;1985;2007",
        "Ann;10;20;30\nBob;15;22;31",
        "Rent;2000\nFood;350",
        "AT;Wien\nBE;Gent\nCH;Bern\nDE;Kiel\nES;Vigo\nFR;Metz",
        "1;2;3\n4;5;6",
        "Brot;2,50\nMilch;1,19",
        "01.03.2024;4,5;7,25\n02.03.2024;5,5;8,75",
    ],
)
@pytest.mark.parametrize("title", ["", "Report\n", "Report\n\n"])
def test_hint_for_a_table_without_a_header_gives_all_rows(title, table):
    expected = [list(filter(None, line.split(";"))) for line in table.splitlines()]
    assert [list(row.values()) for row in follow_hint(f"{title}{table}\n")] == expected


def test_header_below_one_word_is_not_a_list():
    assert follow_hint("Flights\nFrom;To\nOslo;Rome\nRome;Oslo\n")[0] == {"From": "Oslo", "To": "Rome"}


def test_numbered_rows_below_one_word_are_a_table():
    assert len(follow_hint("Scores\n1;20;30\n2;25;31\n3;22;39\n")[0]) == 3


@pytest.mark.parametrize(
    "text",
    [
        "country,2023,2024\nChad,12,15\nMali,1800,1999\n",
        "country,2000,2010,2020\nChad,12,15,19\nMali,1900,1999,2050\nPeru,1910,1950,2070\n",
    ],
)
def test_regular_years_are_names_above_amounts_that_resemble_years(text):
    names, *rows = (line.split(",") for line in text.splitlines())
    assert read(text) == [dict(zip(names, row, strict=True)) for row in rows]


def test_tie_suggests_only_the_delimiter_that_fits():
    text = 'key;unit;"one\nw,x,y,z\n,two"\n'
    assert refusal(text).hint.count("--delimiter") == 1
    assert follow_hint(text) == []


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("id;kind;text\n1;pen;Blue\n2;ink;Red\n3;pad;White\nwith lines, and holes\nin a box\nof one, two, or ten\n", 5),
        ("day item\nMon tea\nTue milk, eggs, ham\nWed rice, oil\nThu a, b, c, d\nFri salt, jam\n", 3),
    ],
)
def test_commas_in_stray_text_are_not_a_table_to_skip_to(text, line):
    refused = refusal(text)
    assert f"line {line} has an inconsistent number of columns" in refused.message
    assert "--skip-lines" not in refused.hint


@pytest.mark.parametrize(("earlier", "is_suggested"), [('"a b"', True), ('"a, b"', False)])
def test_quoting_none_is_suggested_only_if_all_lines_so_far_allow_it(earlier, is_suggested):
    text = "id,note\n" + "1,x\n" * 200 + f'2,{earlier}\n3,"say \\"hi\\" now"\n'
    assert ("--quoting none" in refusal(text).hint) == is_suggested


def test_named_columns_do_not_settle_a_tie():
    assert follow_hint("Brot;2,50\n", header=["a", "b"], has_header=False) == [{"a": "Brot", "b": "2,50"}]


@pytest.mark.parametrize(
    "text",
    [
        f"Account:,Giro\nOpening,10.00\nClosing,20.00\n\nPayments\n{TABLE}",
        f"Source,Survey,\n\nUpdated,2024-02-01,\n\n{TABLE}",
        f"Payments,,\nAccount,4711,\n{TABLE}",
        f",2,-64.10\n{TABLE}",
        f"Account: 1,Type: Giro,Owner: Ann,Bank: B\n\n{TABLE}",
        f"{TABLE}\nDisclaimer:\nThis is not a statement.\n",
        f"{TABLE}______\nSource: Survey\n",
        TABLE.replace("\n", "\r\r\n"),
        TABLE.replace("amount", "amount,"),
        TABLE.replace("0\n", "0,\t\n"),
    ],
)
def test_table_is_found_among_titles_notes_and_padding(text):
    assert read(text) == ROWS


@pytest.mark.parametrize(
    "second", ["\nSummary,Amount\nTotal,9\n", "\nSummary,Amount,\nTotal,9,\n", "\na,b,c\nx,1,2\n", "a,b,c,d\nx,1,2,3\n"]
)
@pytest.mark.parametrize("count", [0, 20, 600])
def test_several_tables_are_refused_with_their_lines(second, count):
    text = TABLE + "2024-05-04,Shop,1.00\n" * count + second
    assert f"several tables, which begin in lines 1 and {len(text.splitlines()) - 1}." in refusal(text).message
    assert follow_hint(text) == read(second)


@pytest.mark.parametrize(
    "first",
    [
        "day,rate\n2024-05-02,1.1\n",
        "item,price\nTea,2\nJam,3\n",
        "a,b,c\nx,y,z\n",
        "name,city\n" + "Ann,Bonn\n" * 4,
        "item,price\nTea,free\n" + "Jam,3\n" * 9,
        "total\n1\n2\n3\n",
        "a;b\nx;1\ny;2\n",
    ],
)
def test_small_table_is_not_a_title(first):
    assert "several tables" in refusal(f"{first}\n{TABLE}2024-05-04,Shop,1.00\n").message


def test_hint_joins_a_header_of_two_lines():
    text = "Census;;\n;North;North\nplace;men;women\nKiel;4;5\n"
    assert follow_hint(text) == [{"place": "Kiel", "North men": "4", "North women": "5"}]


def test_short_row_is_accepted_only_if_it_is_neither_shifted_nor_cut_off():
    start, notes = "day,payee,amount,memo\n2024-05-01,Shop,1.00,tea\n", []
    assert read(f"{start}2024-05-02,Kiosk,-3.10\n", note=notes.append)[1] == ROWS[0] and "line 3" in notes[-1]
    for line in ("2024-05-02,-3.10,tea\n", "2024-05-02,Kiosk,-3.1", "2024-05-02,Kiosk\n", "2024-05-02Kiosk,-3.10,\n"):
        assert "line 3 has an inconsistent number" in refusal(start + line).message


@pytest.mark.parametrize("rest", ["\nNote\n2024-05-04,Shop,1.00\n", "\n2024-05-04;Shop;1.00\n", "2024-05-0"])
def test_rows_are_not_skipped_as_notes(rest):
    assert "inconsistent number" in refusal(TABLE + rest).message


def test_repeated_names_are_numbered_only_in_an_evident_header():
    assert read("buy,unit,sell,unit\n1,A,2,B\n") == [{"buy": "1", "unit": "A", "sell": "2", "unit_2": "B"}]
    assert "--no-header" in refusal("Save,Save\nColor,Colour\n").hint
    assert "several lines" in refusal("North,,South,\nx,y,x,y\n1,2,3,4\n").message


def test_table_within_a_quoted_field_is_text():
    text = "x\na|b\n1|2\n3|4\n5|6"
    assert read(f'id,text\n1,"{text}"\n') == [{"id": "1", "text": text}]


def test_quotes_before_a_tab_enclose_the_field():
    assert read('a,b,c,d\n"1,250.40"\t,,,x\n') == [{"a": "1,250.40\t", "d": "x"}]


def test_quoted_comma_does_not_outweigh_a_bare_quote():
    assert [row["b"] for row in read('a\tb\r\n1\t"x, y"\r\n2\t12" pipe\r\n')] == ['"x, y"', '12" pipe']


@pytest.mark.parametrize(
    "text",
    [
        "tags\nred;blue\ngreen;pink\n",
        "Tags\nred\nred;blue\ngreen;pink;tan\n",
        "Login\nsso|815\nmail|4711\n",
        "Copies to\nann@a.org;bob@a.org\ncy@a.org;di@a.org\n",
        "path\na;b|c\nd;e|f\n",
        "Scores\n1;2;3\n4;5;6\n",
        "Parts\nA-17;A-4\nA-9;A-31\n",
        "Tags\nred;blue\nblue;pink\n",
        "Due on\n2024-01-05;2024-02-05;2024-03-05\n2024-01-09;2024-02-09;2024-03-09\n",
    ],
)
def test_values_of_one_column_keep_their_marks(text):
    name, *values = text.splitlines()
    assert read(text) == [{name: value} for value in values]


@pytest.mark.parametrize(
    "text",
    [
        "tool,shed,,\nSaw,North,,Count\nAxe,East,,4\nHoe,West,,\n",
        "tool,shed\nSaw,North\nAxe,East,,Count\nHoe,West,,4\nAwl,South\n",
        "shop,visits\nOak,3\nshop,visits,orders\nElm,4,1\nFir,5,2\n",
    ],
)
def test_rows_above_a_wider_line_are_not_a_title(text):
    assert "several tables" not in refusal(text).message


def test_last_row_without_a_line_end_may_be_as_short_as_an_earlier_one():
    start = "day,payee,amount,memo\n2024-05-02,Kiosk,-3.10\n"
    assert read(f"{start}2024-05-03,Fuel,-61.00") == ROWS
    assert "cut off" in refusal(f"{start}2024-05-03,Fu").hint


def test_questions_below_the_names_do_not_make_them_values():
    assert [row["Q1"] for row in read("Q1,Q2 - Other\nYour age?,Q2 - Other\nage,\n41,\n")] == ["Your age?", "age", "41"]


def test_tab_in_a_quoted_name_of_several_lines_is_text():
    assert read('"\t\na\t\nb",c\nd,e\n') == [{"a\t\nb": "d", "c": "e"}]


def test_usual_name_above_words_is_not_skipped_as_a_title():
    rows = "Ann,Oslo\r\nBob,Lima\r\nCy,Rome\r\n"
    assert "--custom-header" in refusal(f"name,\r\n{rows}").hint
    assert len(read(f"Guests,\r\nname,city\r\n{rows}")) == 3
