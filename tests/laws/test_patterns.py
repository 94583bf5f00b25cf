"""No regular expression in the source backtracks on a long text.

Each pattern is applied as the source applies it, to repetitions of short pieces that end in a mismatch.
"""

import ast
import importlib
import re
import time
from itertools import product
from pathlib import Path

import pytest

import rewinddb

PACKAGE = Path(rewinddb.__file__).parent
PIECES = (*"aA1あ _-./\"'\\{[(<`,:\n", "a ", "1 ", "a.", "1.", "a_", "a-", "aA", "a:1 ", "{{", "${", "],", "1s")
METHODS = ("search", "match", "fullmatch", "sub", "split", "findall", "finditer")
SMALL, LARGE = 1500, 12_000


def uses(module, tree):
    """Yields (name, pattern, method) for constant patterns, whether or not they are compiled beforehand."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and node.attr in METHODS and isinstance(node.value, ast.Name):
            if isinstance(pattern := getattr(module, node.value.id, None), re.Pattern):
                yield node.value.id, pattern, node.attr
        elif isinstance(node, ast.Call) and node.args and isinstance(first := node.args[0], ast.Constant):
            owner, _, method = ast.unparse(node.func).partition(".")
            if owner == "re" and method in METHODS:
                yield first.value, re.compile(first.value), method


def all_uses():
    for path in sorted(path for entry in PACKAGE.iterdir() if entry.is_dir() for path in entry.rglob("*.py")):
        if re.search(r"^import re$", text := path.read_text(encoding="utf-8"), re.MULTILINE):
            module = ".".join(path.relative_to(PACKAGE).with_suffix("").parts)
            for name, pattern, method in set(uses(importlib.import_module(f"rewinddb.{module}"), ast.parse(text))):
                yield f"{module}:{name}", pattern, method


def cost_s(pattern, method, text):
    text = text.encode() if isinstance(pattern.pattern, bytes) else text
    apply = getattr(pattern, method if method in ("search", "match", "fullmatch") else "findall")
    began_s = time.thread_time()
    apply(text)
    return time.thread_time() - began_s


def backtracks(pattern, method):
    source = pattern.pattern if isinstance(pattern.pattern, str) else pattern.pattern.decode("latin-1")
    starts = {"", "a", "0x", *re.findall(r"(?<!\\)[A-Za-z]{4,} ?", source)[:2]}
    for start, piece in product(sorted(starts), PIECES):
        small, large = (f"{start}{piece * size}\0!" for size in (SMALL, LARGE))
        if cost_s(pattern, method, small) > 0.001:
            small_s = min(cost_s(pattern, method, small) for _ in range(3))
            if all(cost_s(pattern, method, large) > max(30 * small_s, 0.03) for _ in range(2)):
                return start + piece
    return None


def test_backtracking_is_noticed():
    assert backtracks(re.compile(r"\d+\.?\d*\Z"), "match") == "1"


@pytest.mark.slow
def test_no_pattern_backtracks():
    found = {name: piece for name, pattern, method in all_uses() if (piece := backtracks(pattern, method))}
    assert not found
