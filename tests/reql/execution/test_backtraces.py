"""Error backtraces and evaluation order. Each expected result was recorded from RethinkDB 2.4.4."""

import pytest
from rethinkdb import r

T = r.table("t")
NOT_A_STRING = "Expected type STRING but found NUMBER."


@pytest.fixture(autouse=True)
def rows(run, table):
    table("t", [{"id": at, "k": at % 2, "s": "a"} for at in range(4)])
    run(T.index_create("k"))
    run(T.index_create("p", geo=True))
    run(T.index_wait())


class TestTypeErrorBacktraces:
    """A type error is blamed on the term that produced the value, not on terms that passed it through."""

    @pytest.mark.parametrize(
        ("value", "path"),
        [
            (r.branch(True, 1, 2), [0, 1]),
            (r.branch(False, 1, True, 2, 3), [0, 3]),
            (r.branch(False, 1, 2), [0, 2]),
            (r.expr(1).default(2), [0, 0]),
            (r.expr(None).default(2), [0, 1]),
            (r.expr({})["a"].default(lambda message: 2), [0, 1, 1]),
            (r.and_(1, 2), [0, 1]),
            (r.or_(False, 1), [0, 1]),
            (r.or_(1, 2), [0, 0]),
            (r.expr(2).do(lambda x: x), [0, 0, 1]),
            (r.expr(2).do(r.branch(True, 1, 2)), [0, 0, 1]),
            (r.expr([1, 2]).sum(), [0, 0]),
            (r.expr([1, 2]).count(), [0, 0]),
            (r.expr([1, 2]).reduce(lambda x, y: 1), [0, 0]),
            (T.count(), [0, 0]),
            (T.order_by(index="id").limit(2).count(), [0, 0, 0]),
            (T.count(lambda row: True), [0]),
            (T.max(index="k")["k"], [0]),
            (r.expr("abc").count(), [0]),
            (r.expr([1, 2]).nth(0), [0]),
            (r.branch(r.args([True, 1, 2])), [0]),
        ],
    )
    def test_type_error_blames_the_producer(self, failure, value, path):
        assert failure(value.upcase()) == ("ReqlQueryLogicError", NOT_A_STRING, path)

    def test_inside_functions_and_writes(self, failure):
        by_row = T.map(lambda row: r.branch(row["k"].eq(1), row["k"], "x").upcase())
        assert failure(by_row)[2] == [1, 1, 0, 1]
        assert failure(T.map(lambda row: r.branch(True, T, 1)))[2] == [1, 1, 1]
        assert failure(r.branch(True, 1, 2).merge({}))[2] == [0, 1]
        assert failure(r.branch(True, 1, T).delete())[2] == [0, 1]

    def test_grouped_value_blames_the_receiving_term(self, failure):
        groups = T.group("k")
        assert failure(groups.count().upcase())[2] == []
        assert failure(groups.match("a"))[2] == []
        assert failure(groups.count().slice(1))[2] == []
        assert failure(groups.count().coerce_to("array"))[2] == []


class TestReadErrors:
    """The error is raised when the row is read, and is blamed on the reading term."""

    def test_invalid_key(self, run, failure):
        row = T.get(None)
        assert run(row.type_of()) == "SELECTION<OBJECT>"
        assert run(row.info())["type"] == "SELECTION<OBJECT>"
        assert run(row.default(1)) == 1
        for query, path in (
            (row["x"], []),
            (row["x"] + 1, [0]),
            (row + 1, []),
            (r.expr([row]), []),
            (r.expr({"x": row}), []),
            (row.update({"n": 1}), []),
            (row.delete(), []),
            (r.expr({}).merge(row), []),
            (row.upcase(), [0]),
            (~row, [0]),
            (row.hours(), [0]),
            (r.epoch_time(0).during(row, r.epoch_time(1)), [1]),
            (r.point(0, 0).distance(row), [1]),
            (r.point(0, 0).intersects(row), [1]),
            (r.expr([1]).map(lambda x: row), [1]),
            (r.expr(1).do(lambda x: row), []),
        ):
            kind, message, found = failure(query)
            assert (kind, message) == ("ReqlNonExistenceError", "Primary keys must be either a number, string, bool, "
                                       "pseudotype or array (got type NULL):")  # fmt: skip
            assert found == path, query

    def test_missing_index(self, run, failure):
        missing = "Index `nope` was not found on table `test.t`."
        assert run(T.order_by(index="nope").type_of()) == "TABLE_SLICE"
        assert run(T.group(index="nope").type_of()) == "GROUPED_STREAM"
        assert run(T.distinct(index="nope").type_of()) == "STREAM"
        assert run(T.get_intersecting(r.point(0, 0), index="nope").type_of()) == "SELECTION<STREAM>"
        for query in (
            T.order_by(index="nope").count() + 1,
            T.group(index="nope").count().ungroup().count() + 1,
            T.min(index="nope")["a"] + 1,
            T.get_intersecting(r.point(0, 0), index="nope").count() + 1,
            T.get_nearest(r.point(0, 0), index="nope").count() + 1,
            T.get_all(1, index="nope").count() + 1,
            T.between(1, 2, index="nope").count() + 1,
            T.distinct(index="nope").count() + 1,
        ):
            assert failure(query) == ("ReqlOpFailedError", missing, []), query

    def test_empty_range_is_not_read(self, run):
        for index in ("nope", "p"):
            assert list(run(T.between(2, 1, index=index))) == []
            assert list(run(T.between(1, 1, index=index))) == []
            assert list(run(T.between(r.maxval, {"a": 1}, index=index).map(lambda row: row["x"]))) == []

    def test_sum_of_stored_rows_has_no_backtrace(self, failure):
        message = "Expected type NUMBER but found STRING."
        assert failure(T.sum("s") + 1) == ("ReqlQueryLogicError", message, [])
        assert failure(T.map(lambda row: row["s"]).avg() + 1) == ("ReqlQueryLogicError", message, [])
        assert failure(r.expr([{"s": "a"}]).sum("s") + 1) == ("ReqlQueryLogicError", message, [0])
        assert failure(T.limit(3).sum("s") + 1) == ("ReqlQueryLogicError", message, [0])

    def test_limit_errors_have_no_backtrace(self, failure):
        for query in (r.range(5).coerce_to("array"), T.coerce_to("array"), T.limit(3).coerce_to("array")):
            kind, message, path = failure(query.add([]), array_limit=2)
            assert (kind, path) == ("ReqlResourceLimitError", [])
            assert message.startswith("Array over size limit `2`.")
        _, message, path = failure(r.range(5).map(lambda n: {"n": n}).group("n").count(), array_limit=2)
        assert (message, path) == ("Too many groups (> 2).", [])

    def test_limit_error_of_an_array_term_has_a_backtrace(self, failure):
        for query in (r.expr([1, 2]).concat_map(lambda x: [x, x]), r.expr([1, 2]).union([3])):
            assert failure(query.count(), array_limit=2)[::2] == ("ReqlResourceLimitError", [0])


class TestEvaluationOrder:
    def test_object_fields_in_name_order(self, failure):
        assert failure(r.expr({"b": r.error("b"), "a": r.error("a")}))[1] == "a"

    def test_args_before_other_arguments(self, failure):
        assert failure(r.add(r.error("first"), r.args([r.error("spread")])))[1] == "spread"
        assert failure(r.expr([r.error("first"), r.args(r.error("spread"))]))[1] == "spread"

    def test_bound_options_before_bounds(self, run, failure):
        wrong = 'Expected `open` or `closed` for optarg `left_bound` (got `"wrong"`).'
        assert failure(r.expr([1]).slice(1.5, left_bound="wrong"))[1:] == (wrong, [])
        assert failure(T.between(r.error("low"), 1, left_bound="wrong"))[1:] == (wrong, [])
        assert run(r.expr([1, 2]).slice(1, right_bound="wrong")) == [2]

    def test_write_optargs_before_documents(self, failure):
        what = r.expr({"id": 9, "x": r.error("x")})
        unknown = 'Durability option `x` unrecognized (options are "hard" and "soft").'
        assert failure(T.insert(what, durability="x"))[1:] == (unknown, ["durability"])
        assert failure(T.insert(what, return_changes="x"))[2] == []
        assert failure(T.insert(what, conflict="x"))[2] == ["conflict"]
        assert failure(T.get(1).update(lambda row: T.count(), durability="x"))[1:] == (unknown, ["durability"])

    def test_write_target_first(self, failure):
        assert failure(r.error("target").update(lambda row: T.count(), durability="x"))[1] == "target"

    def test_day_then_month_then_year(self, failure):
        assert failure(r.time(1399, 13, 32, "Z"))[1] == "Error in time logic: Day of month value is out of range 1..31."
        assert failure(r.time(1399, 13, 1, "Z"))[1] == "Error in time logic: Month number is out of range 1..12."

    def test_unknown_funcall_optarg(self, failure):
        assert failure([64, [[69, [[2, [1]], 1]], 2], {"bogus": 1}])[1:] == (
            "Unrecognized optional argument `bogus`.", ["bogus"],
        )  # fmt: skip


class TestResults:
    def test_arrays_of_groups(self, run):
        counts = run(r.expr([T.group("k").count(), 7]))
        assert counts["data"] == [[0, [2, 7]], [1, [2, 7]]]

    def test_args_within_args(self, run):
        assert run(r.expr([r.args(r.args([[1, 2]]))])) == [1, 2]

    def test_order_by_on_an_empty_stream_returns_a_stream(self, run):
        nothing = T.order_by(index="id").limit(0)
        assert run(nothing.order_by("k").type_of()) == "SELECTION<STREAM>"
        assert run(nothing.pluck("k").order_by("k").type_of()) == "STREAM"
        assert run(T.limit(1).pluck("k").order_by("k").type_of()) == "ARRAY"

    def test_captured_variables_in_info(self, run):
        seen = r.expr(5).do(lambda x: r.expr(7).do(lambda y: r.expr(lambda z: z + y).info()["source_code"]))
        assert "(multiple implicits), " in run(seen)
        assert ": 7]" in run(seen) and ": 5" not in run(seen)
        assert "[(no implicit)]" in run(r.expr(lambda z: z).info()["source_code"])

    def test_literal_outside_merge_and_update_is_rejected(self, failure):
        assert failure(T.get(1).replace({"id": 1, "o": r.literal()}))[1].startswith("Stray literal keyword found")
        assert failure(r.expr([r.args([r.literal(1)])]))[1].startswith("Stray literal keyword found")


class TestHooksAndWrites:
    def test_hook_that_reads_a_missing_field(self, run):
        run(T.set_write_hook(lambda context, old, new: new.merge({"m": new["missing"]})))
        done = run(T.insert({"id": 9}))
        assert done["errors"] == 1
        assert done["first_error"].startswith("Error in write hook: No attribute `missing` in object:")

    def test_hook_is_not_called_for_a_non_object(self, run):
        run(T.set_write_hook(lambda context, old, new: {"id": 1}))
        assert run(T.get(1).replace("text"))["first_error"] == "Expected type OBJECT but found STRING."

    def test_hook_timestamp_has_millisecond_precision(self, run):
        run(T.set_write_hook(lambda context, old, new: new.merge({"at": context["timestamp"].to_epoch_time()})))
        run(T.insert({"id": 9}))
        at = run(T.get(9)["at"])
        assert at == round(at, 3)

    def test_update_rejects_a_time(self, run):
        assert run(T.get(1).update(r.now()))["first_error"] == "Cannot merge objects of type `PTYPE<TIME>`."

    def test_insert_rejects_grouped_streams(self, run, failure):
        message = "Cannot treat the output of `group` as a stream (did you mean to `ungroup`?)."
        for groups in (T.group("k"), T.group("k").filter(lambda row: True)):
            assert failure(T.insert(groups))[1:] == (message, [1])
        assert run(T.count()) == 4

    def test_insert_rejects_a_binary(self, failure):
        assert failure(T.insert(r.binary(b"a")))[1:] == ("Cannot convert PTYPE<BINARY> to SEQUENCE", [])


class TestUnevaluatedArguments:
    def test_second_argument_of_difference_on_an_empty_sequence(self, run, failure):
        assert run(r.expr([]).difference(r.error("x"))) == []
        assert run(r.expr([1]).difference(None)) == []  # a filter drops rows on a non-existence error
        assert run(r.expr([1, 2, 1]).difference([1])) == [2]
        assert failure(r.expr([1]).difference(1))[1:] == ("Cannot convert NUMBER to SEQUENCE", [])
        assert failure(r.expr([1]).difference(T.group("k")))[1] == "Expected type DATUM but found GROUPED_DATA:"

    def test_irrelevant_bound_of_during(self, run, failure):
        first, last = r.epoch_time(1), r.epoch_time(2)
        assert run(r.epoch_time(1.5).during(first, last, right_bound=r.error("x"))) is True
        assert run(r.epoch_time(0).during(first, last, left_bound=r.error("x"))) is False
        assert failure(last.during(first, last, right_bound="x"))[1].startswith("Expected `open` or `closed`")

    def test_second_argument_after_an_invalid_first(self, failure):
        assert failure(r.expr(1).nth(1.5))[1:] == ("Cannot convert NUMBER to SEQUENCE", [])
        assert failure(r.expr(1).delete_at(1.5))[1:] == ("Expected type ARRAY but found NUMBER.", [])
        assert failure(r.expr(2**53).bit_or("a"))[1:] == ("Integer too large: 9007199254740992", [])
        assert failure(r.point(1, 1).includes(1))[1] == "Expected geometry of type `Polygon` but found `Point`."

    def test_binary_filter_is_true(self, run):
        assert run(r.expr([{"a": 1}]).filter(r.binary(b"a"))) == [{"a": 1}]


def test_polygon_sub_backtraces(failure):
    triangle = r.polygon([0, 0], [1, 0], [1, 1])
    assert failure(r.epoch_time(0).polygon_sub(triangle))[1:] == ("No attribute `type` in object:", [])
    assert failure(r.point(0, 0).polygon_sub(triangle))[1:] == ("Expected a Polygon but found a Point.", [0])


def test_unknown_geometry_field_is_rejected_even_if_null(failure):
    shape = r.expr({"$reql_type$": "GEOMETRY", "type": "Point", "coordinates": [1, 2], "x": None})
    assert failure(shape)[:2] == ("ReqlQueryLogicError", "Unrecognized field `x` found in geometry object.")


class TestNonTableArguments:
    @pytest.mark.parametrize(
        "query",
        [[174, [1]], [175, [1]], [177, [1]], [176, [1], {"shards": 1, "replicas": 1}], [179, [1]], [188, [1, "u", {}]]],
    )  # config, status, wait, reconfigure, rebalance, grant
    def test_argument_is_blamed(self, failure, query):
        assert failure(query) == ("ReqlQueryLogicError", "Expected type TABLE but found DATUM:", [0])

    def test_null_is_not_a_database_or_function(self, failure):
        assert failure([62, [None]])[1:] == ("Expected type DATABASE but found DATUM:", [0])
        assert failure(T.index_create("new", None))[1:] == ("Expected type FUNCTION but found DATUM:", [2])


class TestErrorPrecedence:
    """Most terms validate an argument before they evaluate the next one."""

    @pytest.mark.parametrize(
        "term",
        [
            lambda wrong, later: r.expr(wrong).limit(later),
            lambda wrong, later: r.expr(wrong).map(later),
            lambda wrong, later: r.expr(wrong).concat_map(later),
            lambda wrong, later: r.expr(wrong).contains(later),
            lambda wrong, later: r.expr(wrong).reduce(later),
            lambda wrong, later: r.expr(wrong).fold(later, later),
            lambda wrong, later: r.expr(wrong).union(later),
            lambda wrong, later: r.expr(wrong).eq_join(later, T),
            lambda wrong, later: r.expr(wrong).eq_join("k", r.table("absent")),
        ],
    )
    @pytest.mark.parametrize("wrong", [5, "text", {"a": 1}])
    def test_non_sequence_is_rejected_first(self, failure, term, wrong):
        name = {int: "NUMBER", str: "STRING", dict: "OBJECT"}[type(wrong)]
        error = ("ReqlQueryLogicError", f"Cannot convert {name} to SEQUENCE", [])
        assert failure(term(wrong, r.error("later"))) == error

    @pytest.mark.parametrize(
        ("query", "message"),
        [
            (r.expr(5).insert_at(r.error("later"), r.error("later")), "Expected type ARRAY but found NUMBER."),
            (r.expr([5]).splice_at("a", r.error("later")), "Expected type NUMBER but found STRING."),
            (r.expr([5]).change_at("a", r.error("later")), "Expected type NUMBER but found STRING."),
            (r.expr(5).delete_at(r.error("later")), "Expected type ARRAY but found NUMBER."),
            (r.line(5, r.error("later")), "Expected type ARRAY but found NUMBER."),
            (r.polygon([0, 0], 5, r.error("later")), "Expected type ARRAY but found NUMBER."),
            (r.expr([1]).eq_join("k", T, index=5), "Expected type STRING but found NUMBER."),
        ],
    )
    def test_other_type_errors_come_first(self, failure, query, message):
        assert failure(query) == ("ReqlQueryLogicError", message, [])

    def test_terms_that_evaluate_all_arguments_first(self, failure):
        later = r.error("later")
        assert failure(r.expr(5).in_timezone(later)) == ("ReqlUserError", "later", [1])
        assert failure(r.expr(5).distance(later)) == ("ReqlUserError", "later", [1])
        assert failure(r.iso8601(5, default_timezone=later)) == ("ReqlUserError", "later", ["default_timezone"])

    def test_second_sequence_of_union(self, failure):
        assert failure(r.union([1], 5, r.error("later"))) == (
            "ReqlQueryLogicError",
            "Cannot convert NUMBER to SEQUENCE",
            [],
        )

    @pytest.mark.parametrize("is_function", [False, True])
    def test_merge_errors_in_field_order(self, run, failure, is_function):
        """The error is about the first field by name, whatever order the driver sent."""
        change = {"t": {"absent": 1}, "p": {"a": None}}
        given = (lambda row: change) if is_function else change
        message = "Unrecognized field `a` found in geometry object."
        run(T.insert({"id": "both", "t": r.epoch_time(1), "p": r.point(1, 1)}))
        assert failure(T.get("both").merge(given)) == ("ReqlQueryLogicError", message, [])
        assert run(T.get("both").update(given))["first_error"] == message
        assert run(T.get_all("both").update(given))["first_error"] == message
