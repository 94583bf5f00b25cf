"""Which terms a script tracks as writes, and what the prompt accepts and offers."""

import pytest

import rewinddb.reql.terms  # noqa: F401 (registers the terms)
from rewinddb.cli.querying.scripts.terms import WRITES
from rewinddb.cli.querying.shell_prompt import is_incomplete, local_names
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


@pytest.mark.parametrize(
    ("before", "term"), [("r.", "table"), ('r.db("a").', "table"), ('r.table("a").', "insert"), ("query.", "run")]
)
def test_completion_offers_no_internals_of_the_driver(before, term):
    names = set(local_names(before, []))
    assert term in names
    assert names.isdisjoint({"compose", "term_type", "build", "statement", "ast", "Repl", "__eq__"})
