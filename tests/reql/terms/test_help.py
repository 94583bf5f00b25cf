"""The term help that the console's editor shows."""

from rewinddb.reql import terms as _terms  # noqa: F401  (fills the table)
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import TERMS
from rewinddb.reql.terms.help import HELP

WRITTEN_BY_DRIVERS = {"DATUM", "MAKE_ARRAY", "MAKE_OBJ", "FUNC", "VAR", "BRACKET", "BETWEEN_DEPRECATED"}


def test_every_user_facing_term_has_help():
    assert {Term(number).name for number in TERMS} - {term.name for term in HELP} == WRITTEN_BY_DRIVERS
    assert not {term.name for term in HELP if term not in TERMS}
    assert all(text.endswith(".") for _, text in HELP.values())
