"""Margins, commands and chains in the text of a script, and which statements of an open pipe are complete."""

import ast
from random import Random

import pytest

from rewinddb.cli.querying.script_text import ScriptText, join_chains
from rewinddb.model.errors import BadSetting

STATEMENTS = [
    "a = 1  # it's (",
    "f(1,\n2,  # )\n\n3)",
    's = r"""\n\\q\nif a:\n"""',
    "s = 'a\\\nb\\''",
    "a = 1 + \\\n2",
    "if a:\n    b\n\n# c\n    c\nelse:\n    d",
    "if a: b\nelif c: d",
    "try:\n    a\nexcept E:\n    b\nfinally:\n    c",
    "@a\n\n@b\ndef f(\n    x,\n):\n    pass",
    "match a:\n    case 1:\n        b",
    "for a in b:\n    \\use x\n    c",
    "\\format json",
    "",
]


def shell_text():
    return ScriptText(lambda command: None)


def statements(text):
    return list(map(ast.dump, ast.parse(text).body))


@pytest.mark.parametrize("seed", range(30))
def test_parts_never_split_a_statement(seed):
    rng = Random(seed)
    source = "".join(f"{line}\n" for line in rng.choices(STATEMENTS, k=12)).replace("\n", rng.choice(["\n", "\r\n"]))
    text, found, start = shell_text(), [], 0
    while start < len(source):
        end = start + rng.randint(1, 9)
        found += statements(text.take(source[start:end], is_last=False))
        start = end
    assert found + statements(text.take("")) == statements(shell_text().take(source))
    assert text.next_line == source.count("\n") + 1


@pytest.mark.parametrize(
    ("source", "complete"),
    [
        ("a\nb", "a\n"),
        ("a\nf(\n", "a\n"),
        ("a\nif b:\n  c\n\n# d\n", "a\n"),
        ("if b:\n  c\nf(\n", "if b:\n  c\n"),
        ("if b:\n  c\nel", ""),
        ("if b:\n  c\nd\n", "if b:\n  c\nd\n"),
    ],
)
def test_complete_statements_are_not_held_back(source, complete):
    assert shell_text().take(source, is_last=False) == complete


@pytest.mark.parametrize(
    ("source", "python"),
    [
        ("  \\use a\nb\n", "__command__('\\\\use a')\nb\n"),
        ("b\n  \\use a\n", "b\n__command__('\\\\use a')\n"),
        ("  if b:\n    \\q\n  c\n", "if b:\n  __command__('\\\\q')\nc\n"),
        ("exit\nThat's (all\n", "__command__('\\\\q')\n"),
        ("if b:\n  c\n\\q\nThat's all\n", "if b:\n  c\n__command__('\\\\q')\n"),
    ],
)
def test_commands_become_calls(source, python):
    assert shell_text().take(source) == python


def test_statement_left_of_the_margin_is_refused():
    with pytest.raises(BadSetting, match="Line 2"):
        ScriptText().take("  a\nb\n")


@pytest.mark.parametrize(
    ("source", "python"),
    [
        ("a()  # first\n  .b(1,\n 2)\n  # .c()\n.d()", "a().b(1, 2).d()"),
        ("if a:\n  b\n    .c()\n  d", "if a:\n  b.c()\n  d"),
        ("a = '''\n.b'''\n.5", "a = '\\n.b'\n0.5"),
    ],
)
def test_chain_is_joined(source, python):
    assert statements(join_chains(source)) == statements(python)
    assert join_chains(source).count("\n") == source.count("\n")
