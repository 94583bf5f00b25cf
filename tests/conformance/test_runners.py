"""The conformance runners detect differences, and cannot pass without running cases."""

import pytest
from click.testing import CliRunner
from rethinkdb import errors

from integration.reql.conformance import answers, corpus, polyglot_files, recorded
from integration.reql.conformance.__main__ import main
from integration.reql.conformance.matchers import anything, bag, err, err_regex, int_cmp, matches, partial
from integration.reql.conformance.report import FAIL, PASS, SKIP, FileReport, Result, print_reports

ERROR = errors.ReqlNonExistenceError("No attribute `b` in object:\n{}", None, None)
FILE = """
desc: An example
table_variable_name: tbl, other
tests:
    # a comment
    - def: x = r.expr({'a': 1})
    - cd: r.expr(null)
      js: r(null)
      py: r.expr(None).default("null")
      runopts:
        array_limit: 4
      ot:
        cd: err("ReqlQueryLogicError", "no", [])
        js: 1
     - cd:
         - x['a']
         - y = r.table('t')
            .count()
       ot: |
         [1,
          2]
    - rb: only.ruby
    - cd: r.expr(2)
      py: # not in Python
"""


def test_polyglot_file_yields_its_python_cases(tmp_path):
    (tmp_path / "file").write_text(FILE)
    file = polyglot_files.load(tmp_path / "file", "file")
    assert file.tables == ["tbl", "other"]
    assert file.entries == [
        polyglot_files.Definition(6, "x", "r.expr({'a': 1})"),
        polyglot_files.Case(
            9, 'r.expr(None).default("null")', 'err("ReqlQueryLogicError", "no", [])', runopts={"array_limit": "4"}
        ),
        polyglot_files.Case(16, "x['a']", "[1,\n2]"),
        polyglot_files.Case(17, "r.table('t')\n.count()", "[1,\n2]", "y"),
        polyglot_files.Skipped(22, "no Python variant"),
    ]


@pytest.mark.parametrize(
    ("expected", "accepted", "refused"),
    [
        (1, 1.0, [True, 2]),
        (True, True, [1]),
        ("a", "a", [b"a"]),
        (None, None, [False]),
        (int_cmp(1), 1, [1.0]),
        ([1, 2], [1, 2], [[2, 1], [1], [1, 2, 3]]),
        (bag([1, 2]), [2, 1], [[2, 1, 1], [1]]),
        ({"a": 1}, {"a": 1}, [{"a": 1, "b": 2}]),
        (partial([{"a": 1}]), [{"a": 1, "b": 2}, 5], [[{"b": 2}]]),
        (err("ReqlQueryLogicError", "No attribute `b` in object:"), ERROR, [errors.ReqlQueryLogicError("other")]),
        (err_regex("ReqlNonExistenceError", "No attribute `.`"), ERROR, [errors.ReqlUserError(ERROR.message)]),
        (anything(), None, [ERROR]),
    ],
)
def test_matchers(expected, accepted, refused):
    assert matches(expected, accepted)
    assert not any(matches(expected, value) for value in refused)


def test_answers_differ_by_json_type_and_kind():
    assert answers.difference({"value": [1, 2.0]}, {"value": [1, 2.0]}, approximate=False) == ""
    assert "[1]" in answers.difference({"value": [1, 2]}, {"value": [1, 2.0]}, approximate=False)
    assert "missing" in answers.difference({"value": []}, {"items": []}, approximate=False)
    assert answers.difference(0.1 + 0.2, 0.3, approximate=False)
    assert answers.difference(0.1 + 0.2, 0.3, approximate=True) == ""


@pytest.mark.slow
def test_every_query_has_a_recorded_answer_and_every_answer_a_query():
    queries = {path.stem: [case.query for case in corpus.load(path).cases] for path in recorded.QUERIES.iterdir()}
    assert queries == {path.stem: list(corpus.read_answers(path)) for path in recorded.ANSWERS.iterdir()}


@pytest.mark.parametrize(
    ("statuses", "passes"), [([PASS, SKIP], True), ([PASS, FAIL], False), ([SKIP], False), ([], False)]
)
def test_a_run_needs_a_pass_and_no_failure(statuses, passes):
    assert print_reports([FileReport("file", [Result(1, "", status) for status in statuses])]) is passes


@pytest.mark.parametrize("name", ["missing", "."])
def test_a_missing_or_empty_suite_fails(tmp_path, name):
    assert CliRunner().invoke(main, ["polyglot", str(tmp_path / name)]).exit_code == 2
