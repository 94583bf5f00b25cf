"""The console's types match the server's structs. With WRITE_DOCS=1, as in `make docs`, they are rewritten first."""

import os
from typing import Any

from msgspec import UNSET, Struct, UnsetType

from tests.manual.console_types import TYPES_FILE, render
from tests.manual.reference import ROOT


def test_types_are_current():
    file, text = ROOT / TYPES_FILE, render()
    if os.environ.get("WRITE_DOCS"):
        file.write_text(text, encoding="utf-8")
    assert file.read_text(encoding="utf-8") == text, f"{TYPES_FILE} is stale: run `make docs`"


class Sparse(Struct, omit_defaults=True):
    name: str
    count: int = 0


class Outer(Struct, rename={"source": "from"}):
    source: str | None
    items: list[Sparse | None] = []
    sizes: dict[str, int | float] = {}
    note: str | UnsetType = UNSET
    value: Any = UNSET


def test_only_fields_that_encoding_can_omit_are_optional():
    assert " ".join(render([Outer]).split("\n", 1)[1].split()) == (
        "export interface Outer { from: string | null; items: (Sparse | null)[]; sizes: Record<string, number>; "
        "note?: string; value?: unknown; } export interface Sparse { name: string; count?: number; }"
    )
