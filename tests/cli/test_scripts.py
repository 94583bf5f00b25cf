"""Which terms a script tracks as writes, and when the prompt accepts an input."""

import pytest

import rewinddb.reql.terms  # noqa: F401 (registers the terms)
from rewinddb.cli.scripts.parser import is_incomplete
from rewinddb.cli.scripts.terms import WRITES
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import has_trait
from rewinddb.reql.syntax.traits import ADMINISTERS, WRITES_ROWS


def test_every_term_that_changes_something_is_tracked():
    effects = {term for term in Term if has_trait(term, WRITES_ROWS | ADMINISTERS)} | {Term.FOR_EACH}
    assert {kind.term_type for kind in WRITES} == effects - {Term.WAIT, Term.INDEX_WAIT, Term.GET_WRITE_HOOK}


@pytest.mark.parametrize("text", ["f(", "f(\n\n", "if a:", "if a:\n", "a\nif a:\n  b", "if a:\n  b\n\n  c", "'''a\n"])
def test_prompt_waits_for_the_rest(text):
    assert is_incomplete(text)


@pytest.mark.parametrize("text", ["", "a\nb", "if a:\n  b\n", "if a:\n  b\nc", "\\use shop", "a b", "  a"])
def test_prompt_accepts_a_complete_or_invalid_text(text):
    assert not is_incomplete(text)
