"""Generates tables, and saves them as spreadsheets, databases and JSON exporters do.

Two kinds of file are not generated, because no reader can tell them from another file: a table without a header whose
first row has only words and years, and a JSON record whose only field is a list of objects.
"""

# ruff: noqa: RUF001
import csv
import io
import json
from dataclasses import dataclass

WESTERN = ("windows-1252", "windows-1252", "cp850", "mac-roman", "iso-8859-15")
SCRIPTS = {  # words, and the legacy encodings in which they are saved
    "Smith Leeds bakery rent O'Neil salary Mary-Ann": WESTERN,
    "Müller Köln Straße Größe Bäckerei Österreich über": WESTERN,
    "Genève Besançon Élodie château crème Noël hôtel": WESTERN,
    "Muñoz José Málaga São João Conceição años": WESTERN,
    "Ångström Tromsø Århus Jyväskylä Þórður Næstved": WESTERN,
    "Plzeň částka město Dvořák Šťastný Győr Kovač": ("windows-1250", "cp852", "iso-8859-2"),
    "Łódź Kraków Gdańsk Wałęsa Świętokrzyska był żółty": ("windows-1250", "cp852", "iso-8859-2"),
    "Şişli İstanbul Çağrı Şanlıurfa Muğla ödeme": ("windows-1254", "cp857"),
    "Rīga Liepāja Jēkabpils Šiauliai Klaipėda Pärnu": ("windows-1257",),
    "Поставщик Москва объем Иванов улица Київ цена": ("windows-1251", "cp866", "koi8-r"),
    "Αθήνα Θεσσαλονίκη Πάτρα όνομα τιμή": ("windows-1253", "cp737", "iso-8859-7"),
    "ירושלים חיפה שלום מחיר": ("windows-1255",),
    "القاهرة بيروت السعر محمد": ("windows-1256",),
    "กรุงเทพ เชียงใหม่ ราคา สมชาย": ("cp874",),
    "東京 ゲーム やまだ 大阪です 価格": ("shift_jis", "euc-jp"),
    "北京 上海市 中华人民共和国 广州 价格": ("gb18030",),
    "서울 부산 대한민국 인천광역시 가격": ("euc-kr",),
    "नमस्ते Hà Nội 🙂 ქართული": (),
}
UNITS = ["µg/m³", "°C", "m²", "km²", "µS/cm", "€", "£", "‰", "kg", "%", "m/s²", "¥"]
NAMES = ["name", "City", "note", "amount", "Booking date", "unit_price", "Q1", "address 2", "TITLE", "last, first"]
QUOTED = ['"{}" and more', 'The "{}" album', '"{}"', '12" {}', '"{}', '{0} "{0}"', '"{0}" or "{0}"']
PUNCTUATED = ["{0}, {0}", "{0}; {0}", "{0}|{0}", "{0}\n{0}", " {}", "{} ", "#{}", "{0}\t{0}", "{}\\"]
DATES = ["{y}-{m:02}-{d:02}", "{y}/{m:02}/{d:02}", "{d:02}.{m:02}.{y}", "{m}/{d}/{y}", "{d:02}-Mar-{y}", "May {d}, {y}"]
DATES += ["{y}{m:02}{d:02}", "{y}-{m:02}-{d:02}T08:30:00Z", "{d}.{m}.{y} 14:05", "{d}:{m:02}"]
AMOUNTS = ["{n}", "-{n}.20", "{n},50", "1,{n:03}.00", "${n}", "{n} {unit}", "({n}.00)", "{n}e-3", "00{n}", "+49 30 {n}"]
NUMBERS = [*range(1, 1800), *range(2101, 3000)]
CODES = ["ORD-{n}", "t{n}", "user{n}@example.com", "https://example.com/{n}", "{n:08x}-0000-4000-8000-000000000000"]


@dataclass
class SavedTable:
    name: str
    data: bytes
    rows: list
    is_plain: bool
    """It has a header or is JSON, is in Unicode, and leaves no doubt about its quotes."""
    encoding: str
    layout: dict
    """The import options that describe a delimited file."""

    def ambiguities(self):
        """Maps the note about each known other reading of the file to the options that avoid it."""
        text, found = self.data.decode(self.encoding), {}
        if self.encoding == "shift_jis" and "£" in text:  # Windows has the same byte pair for the full-width sign
            found["is read as cp932"] = {"encoding": self.encoding}
        has_commas = all("," in line for line in text.splitlines() if line)
        if self.layout.get("delimiter", ",") != "," and '"' in text and has_commas:
            found["is read with the delimiter ','"] = self.layout
        return found


def saved_table(rng):
    words, encodings = rng.choice(list(SCRIPTS.items()))
    count = rng.choice([1, 1, 2, 3, 8, 30, 120])
    save = _as_json if rng.random() < 0.25 else _as_delimited
    name, text, rows, is_plain, layout = save(rng, words.split(), count)
    encoding = rng.choice(["utf-8", "utf-8", "utf-8-sig", "utf-16", *encodings[:1], *encodings[-2:], *encodings[2:3]])
    if text.encode(encoding, "replace").decode(encoding) != text or (encoding == "shift_jis" and "¥" in text):
        encoding = "utf-8"
    return SavedTable(name, text.encode(encoding), rows, is_plain and encoding.startswith("utf"), encoding, layout)


def _column(rng, words, count, is_text):
    if is_text:
        forms = ["{}"] * 8 + rng.choice([[], [], QUOTED, PUNCTUATED])
        return [rng.choice(forms).format(rng.choice(words)) for _ in range(count)]
    form, unit = rng.choice(rng.choice([DATES, AMOUNTS, CODES])), rng.choice(UNITS)
    return [
        form.format(y=rng.randint(1990, 2030), m=rng.randint(1, 12), d=rng.randint(1, 28), n=n, unit=unit)
        for n in rng.sample(NUMBERS, count)
    ]


def _names(rng, words, count):
    names = rng.sample(NAMES + words[:1], count)
    return [f"{name} ({rng.choice(UNITS)})" if rng.random() < 0.1 else name for name in names]


def _as_delimited(rng, words, count):
    has_header = rng.random() < 0.75
    kinds = [rng.random() < 0.5 for _ in range(rng.randint(1, 5))]
    if not has_header:
        kinds[rng.randrange(len(kinds))] = False
    count += not has_header and count == 1 and rng.random() < 0.5
    table = [list(row) for row in zip(*(_column(rng, words, count, is_text) for is_text in kinds), strict=True)]
    for row in table[1:]:
        if len(row) > 1 and rng.random() < 0.1:
            row[rng.randrange(len(row))] = ""
    names = _names(rng, [f"{words[0]}s"], len(kinds))
    delimiter, line_end = rng.choice(",,;\t\t|"), rng.choice(["\n", "\r\n", "\r"])
    is_raw = delimiter == "\t" and rng.random() < 0.5  # as database clients and scripts write it
    if is_raw:
        table = [[cell.replace("\t", " ").replace("\n", " ") for cell in row] for row in table]
    lines = [names] * has_header + table
    if has_header and len(names) > 1 and rng.random() < 0.2:
        lines = [["Report", *[""] * rng.choice([0, len(names) - 1])], [], *lines]
    if rng.random() < 0.2:
        lines.insert(rng.randint(len(lines) - count, len(lines)), rng.choice([[], [""] * len(names)]))
    if is_raw:
        text = "".join(delimiter.join(line) + line_end for line in lines)
    else:
        quoting, text = rng.choice([csv.QUOTE_MINIMAL, csv.QUOTE_MINIMAL, csv.QUOTE_ALL]), ""
        for line in lines:
            csv.writer(buffer := io.StringIO(), delimiter=delimiter, quoting=quoting).writerow(line)
            text += buffer.getvalue().removesuffix("\r\n") + line_end
    rows = [{name: cell for name, cell in zip(names, row, strict=True) if cell} for row in table]
    is_tsv = delimiter == "\t" and (len(names) == 1 or rng.random() < 0.7)
    if len(names) == 1 and not is_tsv and delimiter != ",":
        return _as_delimited(rng, words, count)  # a single column shows no delimiter
    is_plain = has_header and len(names) > 1 and not (is_raw and '"' in text)
    layout = {"delimiter": delimiter, "header": names, "has_header": has_header, "quoting": "none" if is_raw else "csv"}
    return "t.tsv" if is_tsv else "t.csv", text, rows, is_plain, layout


def _as_json(rng, words, count):
    names = _names(rng, ["count", "total"], rng.randint(2, 5))

    def value(depth=0):
        scalars = [rng.randint(0, 3), rng.random(), rng.choice(words), rng.choice(QUOTED), None, True]
        if depth == 2 or rng.random() < 0.6:
            return rng.choice(scalars)
        item = {rng.choice([*words, "2024"]): value(depth + 1)}
        return rng.choice([[item] * rng.randint(0, 3), item, scalars])

    rows = [{"label": rng.choice(words)} | {name: value() for name in names} for _ in range(count)]
    options = {"ensure_ascii": rng.random() < 0.3}
    form = rng.choice(["array", "lines", "lines", "wrapped"])
    if form == "lines":
        text = "".join(json.dumps(row, **options) + "\n" for row in rows)
        return rng.choice(["t.jsonl", "t.ndjson", "t.json"]), text, rows, True, {}
    document = rows if form == "array" else {"data": rows}
    return "t.json", json.dumps(document, indent=rng.choice([None, 2]), **options), rows, True, {}
