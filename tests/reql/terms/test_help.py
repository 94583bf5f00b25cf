"""The help of the console's editor."""

from rewinddb.reql import terms as _terms  # noqa: F401  (fills the table)
from rewinddb.reql.ids import Term
from rewinddb.reql.registry import TERMS
from rewinddb.reql.terms.help import HELP

WRITTEN_BY_DRIVERS = {"DATUM", "MAKE_ARRAY", "MAKE_OBJ", "FUNC", "VAR", "BRACKET", "BETWEEN_DEPRECATED"}


def test_each_term_that_people_write_is_explained():
    assert {Term(number).name for number in TERMS} - {term.name for term in HELP} == WRITTEN_BY_DRIVERS
    assert not {term.name for term in HELP if term not in TERMS}
    assert all(text.endswith(".") for _, text in HELP.values())
