"""Known rows, and damage to the files of a test's own servers."""

import hashlib
import random

from rethinkdb import r
from rocksdict import Options, Rdict

TABLE = r.table("t")


def make_rows(*span):
    """Rows of 800 bytes that do not compress, with nulls and missing fields."""
    extras = ({}, {"n": None}, {"n": 1})
    return [{"id": key, "text": random.Random(key).randbytes(400).hex(), **extras[key % 3]} for key in range(*span)]


def rows_directory(data_dir):
    current = data_dir / "rows.current"
    return data_dir / (current.read_text().strip() if current.exists() else "rows")


def largest_file(directory):
    return max(directory.glob("*.sst"), key=lambda path: path.stat().st_size)


def flip_bit(path, offset=None, bit=1):
    """Flips a bit in place, by default in the middle of the file."""
    with path.open("r+b") as file:
        file.seek(path.stat().st_size // 2 if offset is None else offset)
        byte = file.read(1)[0]
        file.seek(-1, 1)
        file.write(bytes([byte ^ bit]))


def change_row(data_dir, row):
    """Alters a row of a stopped server behind valid checksums, as bad memory would."""
    text, database = row["text"].encode(), Rdict(str(rows_directory(data_dir)), Options(raw_mode=True))
    [(key, value)] = [item for item in database.items() if text in item[1]]
    database[key] = value.replace(text, text.upper())
    database.flush()
    database.close()


def data_files(data_dir):
    """The digest of each file of the rows, checkpoints and log. rocksdict writes its own file whenever it reads."""
    directories = ("rows*", "checkpoints/0*", "checkpoints/log", "log")
    paths = (path for name in directories for path in data_dir.glob(f"{name}/*") if path.is_file())
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in paths if path.name != "rocksdict-config.json"}
