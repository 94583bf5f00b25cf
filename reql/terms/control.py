"""Control flow terms: functions, variables, branches, defaults and errors, and the datum constructors.

Most are `special`: they compile their own arguments, so that they can evaluate only some of them.

`branch`, `and`, `or` and `default` return the value of one argument. If that value has the wrong type for its user,
RethinkDB's backtrace points at the argument. So each run stores the argument's node in `env.slots[producer_slot]`,
where `Node.producer` finds it. The node itself cannot store it, since concurrent queries share their compiled form.
"""

from typing import Any

from rewinddb.model.errors import (
    Path,
    ReqlCompileError,
    ReqlEmptyUserError,
    ReqlError,
    ReqlNonExistenceError,
    ReqlQueryLogicError,
    ReqlUserError,
)
from rewinddb.model.pacing import STEP_ITEMS, stepwise
from rewinddb.model.values import datum as d
from rewinddb.reql.compilation.call_runners import has_spread
from rewinddb.reql.compilation.compiler import Compiler, make_func
from rewinddb.reql.context.env import NO_ENV, Env
from rewinddb.reql.runtime.read_paths import tree_read
from rewinddb.reql.runtime.stored_values import SingleSelection, Value
from rewinddb.reql.runtime.values import (
    DATUM_TYPES,
    Func,
    as_array,
    as_bool,
    as_datum,
    as_func_or_constant,
    as_integer,
    as_string,
    check_array_size,
)
from rewinddb.reql.streams.row_sources import grouped_value, over_groups
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.literals import is_func
from rewinddb.reql.syntax.nodes import (
    MISSING,
    Node,
    combined_determinism,
    constant_node,
    convert_at_path,
    convert_value,
)
from rewinddb.reql.syntax.registry import TERMS, special, term
from rewinddb.reql.syntax.traits import (
    ALL,
    CHEAP,
    INLINABLE,
    KEY_EXPRESSION,
    NEVER_FAILS,
    NONE,
    RETURNS_NON_DATUM,
    RETURNS_OBJECT,
    RETURNS_ROWS,
    RUNS_ONCE,
    SIZE_OF_ALL,
    SORTS_BY_FIELD,
    TAKES_GROUPED_DATA,
    TESTS_FOR_NULL,
)


@special(Term.DATUM, "datum", "0..*", traits=INLINABLE)
def datum_term(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    if len(raw) != 2:
        raise ReqlCompileError(f"Expected 3 items in array, but found {len(raw) + 1}.", path)
    return constant_node(convert_at_path(lambda _, value: d.canonical(value), NO_ENV, raw[1], path), path, raw[1])


@special(Term.MAKE_OBJ, "make_obj", "0..*", traits=RETURNS_OBJECT | CHEAP | INLINABLE)
def make_obj(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    arguments, optargs = compiler.split(raw, path)
    if arguments:
        raise ReqlCompileError("MAKE_OBJ term must not have any args.", path)
    return compiler._compile_literal(optargs, path)


@special(Term.MAKE_ARRAY, "make_array", "0..*", traits=KEY_EXPRESSION | CHEAP | INLINABLE | SIZE_OF_ALL)
def make_array(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    arguments, optargs = compiler.split(raw, path)
    _refuse_optargs(optargs, path)
    nodes = [compiler.child(one, (*path, at), Term.MAKE_ARRAY, first=at == 0) for at, one in enumerate(arguments)]
    between_passes = compiler.yield_between_passes(nodes)
    determinism = combined_determinism(nodes)
    between_passes()
    has_limit = "array_limit" in compiler.global_optargs
    if len(nodes) <= 100_000 and all(node.constant is not MISSING for node in nodes):
        constant = [node.constant for node in nodes]
        # With a custom array limit, each nested array has to be checked at run time.
        nested = [node for node in nodes if node.constant.__class__ in (list, dict)] if has_limit else []

        def run_constant(env: Env) -> Any:
            for node in nested:
                node.run(env)
            convert_at_path(check_array_size, env, len(constant), path)
            return constant

        return Node(run_constant, Term.MAKE_ARRAY, path, raw, determinism, constant=constant, arguments=nodes)
    has_args = has_spread(nodes)

    def run(env: Env) -> Any:
        elements = spread_args(env, nodes, path, Term.MAKE_ARRAY) if has_args else nodes
        if not elements:
            return []
        first = elements[0].run(env)
        grouped = None if first.__class__ in DATUM_TYPES else grouped_value(env, first)
        if grouped is not None:
            return over_groups(env, grouped, lambda group_value: gather(env, elements, group_value))
        return gather(env, elements, first)

    def gather(env: Env, elements: list[Node], value: Any) -> list[Any]:
        out: list[Any] = []
        for at, node in enumerate(stepwise(elements, env.pace) if has_args else elements):
            if at:
                value = node.run(env)
            out.append(value if value.__class__ in DATUM_TYPES else convert_value(as_datum, env, value, node, path))
        convert_at_path(check_array_size, env, len(out), path)
        return out

    return Node(run, Term.MAKE_ARRAY, path, raw, determinism, arguments=nodes)


@special(Term.ARGS, "args", "1", traits=RETURNS_NON_DATUM)
def args(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """Evaluates to an array, which the enclosing term splices into its arguments (terms/arr.cc)."""
    nodes = _compile_arguments(compiler, raw, path, Term.ARGS)

    def run(env: Env) -> Any:
        (node,) = spread_args(env, nodes, path, Term.ARGS)
        value = node.run(env)
        if value.__class__ is list:
            return value
        grouped = None if value.__class__ in DATUM_TYPES else grouped_value(env, value)
        if grouped is not None:
            return over_groups(env, grouped, lambda group_value: convert_at_path(as_array, env, group_value, path))
        return convert_at_path(as_array, env, convert_value(as_datum, env, value, node, path), path)

    return Node(run, Term.ARGS, path, raw, combined_determinism(nodes), arguments=nodes)


@special(Term.FUNC, "func", "2", traits=RETURNS_ROWS | RETURNS_NON_DATUM)
def func(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    arguments, optargs = compiler.split(raw, path)
    if optargs:
        raise ReqlCompileError("FUNC takes no optional arguments.", path)
    if len(arguments) != 2:
        raise ReqlCompileError(f"FUNC takes exactly two arguments (got {len(arguments)})", path)
    names = _variable_names(arguments[0], path)
    literal_ok = compiler.literal_ok
    slots, body, captures = compiler.with_variables(
        names, lambda: compiler.child(arguments[1], (*path, 1), Term.FUNC, first=False, literal_ok=literal_ok)
    )

    def run(env: Env) -> Func:
        return make_func(env, slots, body, raw, captures)

    node = Node(run, Term.FUNC, path, raw, body.determinism, arguments=[body])
    node.slots = slots
    return node


def _variable_names(raw: Any, path: Path) -> list[int]:
    if raw.__class__ is list and raw[:1] == [Term.MAKE_ARRAY]:
        names = raw[1] if len(raw) > 1 else []
        if names.__class__ is not list or any(name.__class__ in (list, dict) for name in names):
            raise ReqlCompileError("CLIENT ERROR: FUNC variables must be a *literal* array of numbers.", path)
    elif raw.__class__ is list and raw[:1] == [Term.DATUM]:
        names = raw[1] if len(raw) > 1 else None
        if names.__class__ is not list:
            raise ReqlCompileError("CLIENT ERROR: FUNC variables must be a literal *array* of numbers.", path)
    elif raw.__class__ is list or raw.__class__ is dict:
        raise ReqlCompileError("CLIENT ERROR: FUNC variables must be a *literal array of numbers*.", path)
    else:
        raise ReqlCompileError("CLIENT ERROR: FUNC variables must be a literal *array* of numbers.", path)
    if any(name.__class__ not in (int, float) for name in names):
        raise ReqlCompileError("CLIENT ERROR: FUNC variables must be a literal array of *numbers*.", path)
    return [int(name) for name in names]


@special(Term.VAR, "var", "1", traits=INLINABLE)
def var(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    arguments, _ = compiler.split(raw, path)
    if len(arguments) != 1:
        raise ReqlCompileError("A variable term has the wrong number of arguments.", path)
    name = arguments[0]
    if name.__class__ is list and name[:1] == [Term.DATUM] and len(name) == 2:
        name = name[1]
    if name.__class__ is list or name.__class__ is dict:
        raise ReqlCompileError("A variable term has a non-datum argument.", path)
    if name.__class__ is not int and name.__class__ is not float:
        raise ReqlCompileError("A variable term has a non-numeric name datum.", path)
    slot = compiler.slot_of(int(name))
    if slot is None:
        raise ReqlCompileError("Variable name not found.", path)
    node = Node(lambda env: env.slots[slot], Term.VAR, path, raw)
    node.slot = slot
    return node


@special(Term.IMPLICIT_VAR, "implicit_var", "0", traits=INLINABLE)
def implicit_var(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    arguments, optargs = compiler.split(raw, path)
    if arguments or optargs:
        raise ReqlCompileError("Expected no arguments or optional arguments on implicit variable term.", path)
    scope = compiler.scope
    if scope.implicit_depth == 0:
        raise ReqlCompileError("r.row is not defined in this context.", path)
    if scope.implicit_depth != 1:
        raise ReqlCompileError("Cannot use r.row in nested queries.  Use functions instead.", path)
    slot = compiler.slot_of_row()
    node = Node(lambda env: env.slots[slot], Term.IMPLICIT_VAR, path, raw)
    node.slot = slot
    return node


_SHORTCUTS = {"_SHORTCUT_": as_integer, "_EVAL_FLAGS_": as_integer}


@special(Term.FUNCALL, "funcall", "1..*", optargs=_SHORTCUTS, traits=INLINABLE, lifts=ALL)
def funcall(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """Calls a function or returns a constant. Maps over the groups of its second argument (terms/control.cc).

    RethinkDB evaluates the function first, even if it is a query. In an atomic query it runs after its inputs.
    """
    arguments, raw_optargs = compiler.split(raw, path)
    spec = TERMS[Term.FUNCALL]
    compiler.compile_optargs(spec, raw_optargs, path)  # validated only; they are internal to RethinkDB
    if not arguments:
        raise ReqlCompileError(f"Expected {spec.arity()} but found 0.", path)
    nodes = [
        compiler.child(
            argument, (*path, at), Term.FUNCALL, first=at == 0, literal_ok=False if is_func(argument) else None
        )
        for at, argument in enumerate(arguments)
    ]
    determinism = combined_determinism(nodes)
    target = nodes[0]
    spreads_target = target.term == Term.ARGS
    plan = [(node.run, node.term == Term.ARGS, node) for node in nodes[1:]]
    runs_target_last = compiler.is_atomic and not spreads_target
    has_one_argument = len(plan) == 1 and not spreads_target and not runs_target_last

    def run(env: Env) -> Any:
        values: list[Any] = []
        if not runs_target_last:
            first = target.run(env)
            if spreads_target:
                first, *values = _at_least_one(convert_value(as_array, env, first, target, path), path)
            function = convert_value(as_func_or_constant, env, first, target, path)
        for position, (evaluate, spread, node) in enumerate(plan):
            value = evaluate(env)
            if spread:
                values += convert_value(as_array, env, value, node, path)
            elif value.__class__ in DATUM_TYPES:
                values.append(value)
            elif has_one_argument and value.__class__ is SingleSelection and (row := value.large_row()) is not None:
                tree = tree_read(function, row)
                values.append(value.datum() if tree is None else row.read(tree))
            elif position == 0 and (grouped := grouped_value(env, value)) is not None:
                values.append(grouped)
            else:
                values.append(convert_value(as_datum, env, value, node, path))
        if runs_target_last:
            function = convert_value(as_func_or_constant, env, target.run(env), target, path)
        if values and isinstance(values[0], Value):
            return over_groups(env, values[0], lambda group_value: function.call(group_value, *values[1:]))  # type: ignore[arg-type]
        return function.call(*values)

    compiled = Node(run, Term.FUNCALL, path, raw, determinism, arguments=nodes)
    compiled.producer = lambda env: _called(env, target)
    return compiled


def _called(env: Env, target: Node) -> Node:
    """Returns the node that produces a call's value: the function's body, or the constant."""
    while target.term != Term.FUNC and target.producer is not None:
        producer = target.producer(env)
        if producer is None:
            break
        target = producer
    return target.arguments[0] if target.term == Term.FUNC else target


def _at_least_one(values: list[Any], path: Path) -> list[Any]:
    if not values:
        raise ReqlQueryLogicError(f"Expected {TERMS[Term.FUNCALL].arity()} but found 0.", path)
    return values


def _refuse_optargs(optargs: dict[str, Any], path: Path) -> None:
    for name in optargs:
        raise ReqlCompileError(f"Unrecognized optional argument `{name}`.", (*path, name))


def _compile_arguments(compiler: Compiler, raw: list[Any], path: Path, id: Term) -> list[Node]:
    arguments, optargs = compiler.split(raw, path)
    spec = TERMS[id]
    _refuse_optargs(optargs, path)
    nodes = [compiler.child(argument, (*path, at), id, first=at == 0) for at, argument in enumerate(arguments)]
    if not any(node.term == Term.ARGS for node in nodes) and not spec.takes_count(len(nodes)):
        raise ReqlCompileError(f"Expected {spec.arity()} but found {len(nodes)}.", path)
    return nodes


def spread_args(env: Env, nodes: list[Node], path: Path, id: Term) -> list[Node]:
    """Replaces each `r.args` node with constants for its elements, which inherit its determinism."""
    if not any(node.term == Term.ARGS for node in nodes):
        return nodes
    out = []
    for node in nodes:
        if node.term == Term.ARGS:
            values = convert_value(as_array, env, node.run(env), node, path)
            out += [constant_node(value, path, value, node.determinism) for value in stepwise(values, env.pace)]
        else:
            out.append(node)
    spec = TERMS[id]
    if not spec.takes_count(len(out)):
        raise ReqlQueryLogicError(f"Expected {spec.arity()} but found {len(out)}.", path)
    return out


@special(Term.BRANCH, "branch", "3..*", traits=INLINABLE | SIZE_OF_ALL | TESTS_FOR_NULL, lifts=ALL)
def branch(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    nodes = _compile_arguments(compiler, raw, path, Term.BRANCH)
    producer_slot = compiler.new_slot()

    def run(env: Env) -> Any:
        choices = spread_args(env, nodes, path, Term.BRANCH)
        if len(choices) % 2 == 0:
            raise ReqlQueryLogicError("Cannot call `branch` term with an even number of arguments.", path)
        first = choices[0].run(env)
        grouped = None if first.__class__ in DATUM_TYPES else grouped_value(env, first)
        if grouped is not None:
            out = over_groups(env, grouped, lambda group_value: choose(env, choices, group_value))
            env.slots[producer_slot] = None
            return out
        return choose(env, choices, first)

    def choose(env: Env, choices: list[Node], first: Any) -> Any:
        test = first
        for at in range(0, len(choices) - 1, 2):
            if at >= STEP_ITEMS:
                env.pace()
            if at:
                test = choices[at].run(env)
            if test is True or (test is not False and convert_value(as_bool, env, test, choices[at], path)):
                return run_choice(env, choices[at + 1])
        return run_choice(env, choices[-1])

    def run_choice(env: Env, choice: Node) -> Any:
        value = choice.run(env)
        env.slots[producer_slot] = choice
        return value

    compiled = Node(run, Term.BRANCH, path, raw, combined_determinism(nodes), arguments=nodes)
    compiled.producer = lambda env: env.slots[producer_slot]
    return compiled


def _logic(id: Term, name: str, stops_at: bool) -> None:
    """Defines a term that returns its first argument whose truth is `stops_at`, or else its last."""

    @special(id, name, "0..*", traits=NEVER_FAILS | INLINABLE | SIZE_OF_ALL)
    def compile(compiler: Compiler, raw: list[Any], path: Path) -> Node:
        nodes = _compile_arguments(compiler, raw, path, id)
        producer_slot = compiler.new_slot()

        def run(env: Env) -> Any:
            choices = spread_args(env, nodes, path, id)
            if not choices:
                return not stops_at
            first = choices[0].run(env)
            grouped = None if first.__class__ in DATUM_TYPES else grouped_value(env, first)
            if grouped is not None:
                out = over_groups(env, grouped, lambda group_value: decide(env, choices, group_value))
                env.slots[producer_slot] = None
                return out
            return decide(env, choices, first)

        def decide(env: Env, choices: list[Node], value: Any) -> Any:
            last = len(choices) - 1
            for at, node in enumerate(choices if last < STEP_ITEMS else stepwise(choices, env.pace)):
                if at:
                    value = node.run(env)
                truth = value if value.__class__ is bool else convert_value(as_bool, env, value, node, path)
                if truth is stops_at or at == last:
                    env.slots[producer_slot] = node
                    return value
            return value

        compiled = Node(run, id, path, raw, combined_determinism(nodes), arguments=nodes)
        compiled.producer = lambda env: env.slots[producer_slot]
        return compiled


_logic(Term.AND, "and", stops_at=False)
_logic(Term.OR, "or", stops_at=True)


@special(
    Term.DEFAULT,
    "default",
    "2",
    traits=NEVER_FAILS | KEY_EXPRESSION | TAKES_GROUPED_DATA | INLINABLE | SIZE_OF_ALL,
    lifts=ALL,
)
def default(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """Returns the first argument unless it is null or missing (terms/error.cc). A function receives the message."""
    nodes = _compile_arguments(compiler, raw, path, Term.DEFAULT)
    producer_slot = compiler.new_slot()

    def run(env: Env) -> Any:
        first, second = spread_args(env, nodes, path, Term.DEFAULT)
        env.slots[producer_slot] = first
        missing_error: ReqlError | None = None
        value: Any = None
        try:
            value = first.run(env)
            if value.__class__ is SingleSelection:
                if value.datum() is not None:
                    return value
                value = None
            if value is not None:
                return value
        except ReqlNonExistenceError as error:
            missing_error = error
        try:
            fallback = second.run(env)
            env.slots[producer_slot] = second
            if isinstance(fallback, Func):
                env.slots[producer_slot] = _called(env, second)
                return fallback.call(None if missing_error is None else missing_error.format_message(env.pace))
            return fallback
        except ReqlEmptyUserError:
            if missing_error is not None:
                raise missing_error from None
            return value

    compiled = Node(run, Term.DEFAULT, path, raw, combined_determinism(nodes), arguments=nodes)
    compiled.producer = lambda env: env.slots[producer_slot]
    return compiled


@term(Term.ERROR, "error", "0..1", takes=(as_string,))
def error_term(env: Env, message: str | None = None) -> Any:
    if message is None:
        raise ReqlEmptyUserError("Empty ERROR term outside a default block.")
    raise ReqlUserError(message)


@special(Term.LITERAL, "literal", "0..1", traits=RUNS_ONCE | TAKES_GROUPED_DATA)
def literal_term(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """Marks a value that replaces instead of merging; legal only inside what merge and update take."""
    legal = compiler.literal_ok
    nodes = _compile_arguments(compiler, raw, path, Term.LITERAL)

    def run(env: Env) -> Any:
        if not legal:
            raise ReqlQueryLogicError(
                "Stray literal keyword found: literal is only legal inside of the object passed to merge or update "
                "and cannot nest inside other literals.",
                path,
            )
        out: dict[str, Any] = {"$reql_type$": "LITERAL"}
        for node in spread_args(env, nodes, path, Term.LITERAL):
            out["value"] = convert_value(as_datum, env, node.run(env), node, path)
        return out

    return Node(run, Term.LITERAL, path, raw, combined_determinism(nodes), arguments=nodes)


@term(Term.ASC, "asc", "1", grouped="never", traits=SORTS_BY_FIELD | RETURNS_NON_DATUM | INLINABLE, lifts=NONE)
def asc(env: Env, value: Any) -> Any:
    return value


@term(Term.DESC, "desc", "1", grouped="never", traits=SORTS_BY_FIELD | RETURNS_NON_DATUM | INLINABLE, lifts=NONE)
def desc(env: Env, value: Any) -> Any:
    return value
