"""Reads CSV text as an import does."""

import io
import json
from typing import Any

from rewinddb.dump.formats.csv_rows import csv_rows
from rewinddb.dump.formats.text_decoder import TextDecoder


def rows_of(data: bytes, chunk: int = 1 << 20, **options: Any) -> list[Any]:
    stream = io.BytesIO(data)
    text = TextDecoder(lambda size: stream.read(min(size, chunk)), "t.csv")
    batches = csv_rows(text.read, "t.csv", **options)
    return [json.loads(row) for batch in batches for row in batch]
