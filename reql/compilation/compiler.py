"""Compiles a term tree to closures: one Python function of the Env per term.

Arity, optargs, variable slots, backtrace paths, determinism and constants are all resolved here. A compiled node is
immutable and can be run many times.

A raw tree is what the driver sent: [id, args, optargs], objects and scalars. `At(path, raw)` embeds a raw tree with its
own path in a tree that the server built.

Compile time is linear in the number of terms, whatever their shape, and the compiler yields periodically.
"""

from collections.abc import Callable, Sized
from functools import partial
from typing import Any, Final, NoReturn

from rewinddb.model.errors import Frame, Path, ReqlCompileError, ReqlResourceLimitError
from rewinddb.model.values import datum as d
from rewinddb.operating_system.garbage_collector import COLLECTOR
from rewinddb.reql.compilation.call_runners import call_runner, has_spread
from rewinddb.reql.context.env import NO_ENV, Env
from rewinddb.reql.context.permissions import SYSTEM_DB
from rewinddb.reql.context.profile import add_timer
from rewinddb.reql.runtime.values import DATUM_TYPES, Func, as_datum
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.large_trees import LARGE_TERMS, LargeTree, free_nodes
from rewinddb.reql.syntax.literals import count_terms, has_terms, literal, mixed_containers
from rewinddb.reql.syntax.nodes import (
    MISSING,
    Captures,
    Consumer,
    Node,
    Parameter,
    RawWithPath,
    Run,
    combined_determinism,
    constant_node,
    convert_at_path,
    convert_value,
)
from rewinddb.reql.syntax.query_parser import never_yield
from rewinddb.reql.syntax.registry import TERMS, TermSpec, has_trait
from rewinddb.reql.syntax.traits import (
    ADMINISTERS,
    AGGREGATES,
    FORBIDS_WRITES,
    MAY_WAIT_FOREVER,
    NEEDS_LEADER,
    NEEDS_MAIN_PROCESS,
    RETURNS_OBJECT,
    TAKES_GROUPED_DATA,
    VOLATILE,
    WRITES_ROWS,
)

MAX_TERMS: Final = 1_000_000  # per query; a literal counts as one unless it is part of a larger literal
COMPILED_TERMS_PER_YIELD: Final = 64
COMPILED_TERMS_PER_COLLECTION: Final = 32 * COMPILED_TERMS_PER_YIELD  # of a large query
WIDE_ARGUMENTS: Final = 10_000  # with more, the compiler yields between its passes over them
EVALUATED_TERMS_PER_YIELD: Final = 1000  # while a large query runs

_NOTED_TERMS: Final = frozenset({Term.TABLE, Term.NOW, Term.DB})
_NOT_LIVE: Final = (
    (WRITES_ROWS | ADMINISTERS | NEEDS_LEADER, "it would be executed again for each result"),
    (VOLATILE, "its value changes without a write.  Compute the value in the client"),
    (NEEDS_MAIN_PROCESS, "its value does not depend on rows alone"),
    (MAY_WAIT_FOREVER, "it never ends"),
)


class Scope:
    """The visible variables and their slots."""

    __slots__ = ("implicit_depth", "implicit_slot", "variables")

    def __init__(
        self, variables: dict[int, int] | None = None, implicit_depth: int = 0, implicit_slot: int = -1
    ) -> None:
        self.variables = variables or {}
        self.implicit_depth = implicit_depth
        self.implicit_slot = implicit_slot


IMPLICIT_ROW: Final = None
"""Stands for `r.row` among the names of variables."""


class Compiler:
    """Compiles one query, index function or write hook, and counts its slots, functions and writes.

    `maybe_yield` is called periodically. Setting `is_profiled` adds timers to the terms outside functions.
    """

    def __init__(self, maybe_yield: Callable[[], object] = never_yield) -> None:
        self.is_profiled = False
        self.is_atomic = False
        self.is_live = False  # within the read of a live query
        self.scope = Scope()
        self.slot_count = 0  # of variables
        self.function_count = 0
        self.write_count = 0  # of terms that write or change anything
        self.table_count = 0  # of `table` terms
        self.may_wait_forever = False  # for changes, or for the state of a table or index
        self.names_system_db = False
        self.administers = False
        self.has_now = False
        self.global_optargs: dict[str, Node] = {}
        self.large_tree: LargeTree | None = None
        self.maybe_yield = maybe_yield
        self._root: Any = None
        self._term_count = 0
        self._seen: set[int | None] = set()  # variables used by the current function and its nested functions
        self._mixed: set[int] = set()  # see `mixed_containers`
        self._writes_legal = True
        self._literal_ok = False
        self._parents: list[int] = []

    def compile_query(self, raw: Any) -> Node:
        """Compiles a whole query. As in RethinkDB (term_walker.cc), misplaced terms are reported before other
        errors.
        """
        self._root = raw
        try:
            return self.compile(raw)
        except ReqlCompileError:
            self._check_placements(raw, ())
            raise

    def _check_placements(self, raw: Any, path: Path) -> None:
        """Raises ReqlCompileError for the first misplaced term."""
        is_term = raw.__class__ is list and bool(raw) and raw[0].__class__ in (int, float) and raw[0] in TERMS
        if is_term and raw[0] == Term.DATUM:
            return
        if is_term:
            self._check_placement(TERMS[raw[0]], path)
            arguments, optargs = self.split(raw, path)
        else:
            arguments, optargs = [], raw if raw.__class__ is dict else {}
        term = raw[0] if is_term else Term.MAKE_OBJ
        children: list[tuple[Frame, Any]] = [*enumerate(arguments), *optargs.items()]
        for at, argument in children:
            self._inside(term, at == 0, literal_ok=False, visit=self._check_placements, raw=argument, path=(*path, at))

    def compile(self, raw: Any, path: Path = ()) -> Node:
        """Compiles a raw tree. Raises ReqlCompileError with the path of the offending term."""
        self._term_count = count = self._term_count + 1
        if not count % COMPILED_TERMS_PER_YIELD:
            self.maybe_yield()
            if count >= LARGE_TERMS:
                if self.large_tree is None and count_terms(self._root, self.maybe_yield) > MAX_TERMS:
                    raise ReqlResourceLimitError(f"The query has more than {MAX_TERMS} terms.", ())
                self.large_tree = self.large_tree or LargeTree()
                free_nodes(2 * COMPILED_TERMS_PER_YIELD)  # faster than they are created, so they cannot accumulate
            if count >= LARGE_TERMS // 4 and not count % COMPILED_TERMS_PER_COLLECTION:
                COLLECTOR.step()
        if raw.__class__ is not list:
            if raw.__class__ is Parameter:
                return self._compile_parameter(raw, path)
            return self._compile_literal(raw, path)
        if not 1 <= len(raw) <= 3:
            raise ReqlCompileError(f"Expected between 1 and 3 elements in a raw term, but found {len(raw)}.", path)
        number = raw[0]
        if number.__class__ is not int:
            if number.__class__ is not float:
                raise ReqlCompileError(f"Expected a TermType as a NUMBER but found {d.type_name(number)}.", path)
            number = int(number)
        spec = TERMS.get(number)
        if spec is None:
            self._reject_unknown(number, path)
        self._check_placement(spec, path)
        if number in _NOTED_TERMS:
            self._note_term(number, raw)
        elif spec.traits & MAY_WAIT_FOREVER:
            self.may_wait_forever = True
        node: Node = self.compile_call(spec, raw, path) if spec.compile is None else spec.compile(self, raw, path)
        if path and spec.traits & (WRITES_ROWS | ADMINISTERS):  # nothing follows the root
            node.run = partial(_run_and_end_state, path, node.run)
        if node.arguments and node.consumers is None and (consumers := node.arguments[0].consumers) is not None:
            consumers.append(Consumer(number, node.arguments[1:], bool(node.optargs) or any(raw[2:])))
            node.consumers = consumers
        return node

    def _note_term(self, term: int, raw: list[Any]) -> None:
        if term == Term.TABLE:
            self.table_count += 1
        elif term == Term.NOW:
            self.has_now = True
        else:
            self.names_system_db |= raw[1:2] == [[SYSTEM_DB]]

    def _compile_parameter(self, raw: Parameter, path: Path) -> Node:
        at = raw[1]
        return Node(lambda env: env.params[at], Term.DATUM, path, raw)

    def _reject_unknown(self, number: int, path: Path) -> NoReturn:
        if number in Term._value2member_map_:
            raise ReqlCompileError(f"{Term(number).name} is not supported by this server.", path)
        raise ReqlCompileError(f"Unrecognized TermType: {number}.", path)

    def _check_placement(self, spec: TermSpec, path: Path) -> None:
        id = spec.id
        if self.is_atomic and (has_trait(id, ADMINISTERS) or id in (Term.CHANGES, Term.HTTP)):
            raise ReqlCompileError(f"`{spec.name}` cannot be part of an atomic query.", path)
        if self.is_live:
            self.check_live(id.name.lower(), spec.traits, path)
        if has_trait(id, WRITES_ROWS | ADMINISTERS):
            if not self._writes_legal:
                text = "Cannot nest writes or meta ops in stream operations.  Use FOR_EACH instead."
                raise ReqlCompileError(text, path)
            self.write_count += 1
            self.administers |= has_trait(id, ADMINISTERS)
        if id is Term.ASC or id is Term.DESC:
            parents = self._parents
            above = parents[-1] if parents else None
            if above not in (Term.ORDER_BY, Term.UNION) and not (
                above == Term.MAKE_ARRAY and len(parents) > 1 and parents[-2] == Term.UNION
            ):
                raise ReqlCompileError(f"{id.name} may only be used as an argument to ORDER_BY or UNION.", path)

    def check_live(self, name: str, traits: int, path: Path) -> None:
        """Raises ReqlCompileError unless a live query can keep a term with these traits current."""
        for refused, reason in _NOT_LIVE:
            if traits & refused:
                raise ReqlCompileError(f"`{name}` cannot be part of a live query: {reason}.", path)

    def split(self, raw: list[Any], path: Path) -> tuple[list[Any], dict[str, Any]]:
        """The raw arguments and optargs of a raw term."""
        arguments: list[Any] = []
        optargs: dict[str, Any] = {}
        if len(raw) >= 2:
            if raw[1].__class__ is list:
                arguments = raw[1]
            elif raw[1].__class__ is dict:
                optargs = raw[1]
            else:
                raise ReqlCompileError("Second element in a Term is neither arguments nor optional arguments.", path)
        if len(raw) == 3:
            if optargs:
                raise ReqlCompileError("Second and third element in a term are both optional arguments.", path)
            if raw[2].__class__ is not dict:
                raise ReqlCompileError("Third element in a Term is not optional arguments.", path)
            optargs = raw[2]
        return arguments, optargs

    def child(self, raw: Any, path: Path, term: int, first: bool, literal_ok: bool | None = None) -> Node:
        """Compiles an argument of `term`, which determines whether writes and `literal` are allowed inside.

        `literal_ok` None selects the rule for most terms: the argument that is checked for grouped data inherits the
        term's own setting (op_term_t::term_eval).
        """
        if raw.__class__ is RawWithPath:
            raw, path = raw.raw, raw.path
        if literal_ok is None:
            literal_ok = self._literal_ok and first and not has_trait(term, TAKES_GROUPED_DATA)
        node = self._inside(term, first, literal_ok, self.compile, raw, path)
        if self.is_profiled and not self.scope.variables:
            add_timer(node)
        if self.large_tree is not None:
            self.large_tree.nodes.append(node)
            if not len(self.large_tree.nodes) % EVALUATED_TERMS_PER_YIELD:
                node.run = _yielding(node.run)
        return node

    def _inside[T](
        self, term: int, first: bool, literal_ok: bool, visit: Callable[[Any, Path], T], raw: Any, path: Path
    ) -> T:
        legal, literal = self._writes_legal, self._literal_ok
        self._writes_legal = legal and (first or not has_trait(term, FORBIDS_WRITES | WRITES_ROWS))
        self._literal_ok = literal_ok
        self._parents.append(term)
        try:
            return visit(raw, path)
        finally:
            self._writes_legal, self._literal_ok = legal, literal
            self._parents.pop()

    @property
    def parent_term(self) -> int | None:
        """The term whose argument is being compiled."""
        return self._parents[-1] if self._parents else None

    @property
    def literal_ok(self) -> bool:
        """Whether `r.literal` is allowed at the current position."""
        return self._literal_ok

    def _compile_literal(self, raw: Any, path: Path) -> Node:
        if raw.__class__ is dict:
            # With a custom array limit, each array in the object has to be checked at run time.
            is_mixed = id(raw) in self._mixed or "array_limit" in self.global_optargs
            constant = MISSING if is_mixed else literal(raw, self.maybe_yield)
            if constant is MISSING:
                if not is_mixed:
                    self._mixed |= mixed_containers(raw, self.maybe_yield)
                return self._compile_object(raw, path)
            return constant_node(constant, path, raw)
        return constant_node(convert_at_path(_canonical_of, NO_ENV, raw, path), path, raw)

    def _compile_object(self, raw: dict[str, Any], path: Path) -> Node:
        if "$reql_type$" in raw and all(not has_terms(value) for value in raw.values()):
            constant = convert_at_path(_object, NO_ENV, {key: literal(value) for key, value in raw.items()}, path)
            return constant_node(constant, path, raw)
        literal_ok = self._literal_ok
        nodes = {
            key: self.child(value, (*path, key), Term.MAKE_OBJ, first=False, literal_ok=literal_ok)
            for key, value in raw.items()
        }
        between_passes = self.yield_between_passes(nodes)
        runs = []
        for key in sorted(nodes):  # the order determines which error is reported
            between_passes()
            runs.append((key, nodes[key].run, nodes[key]))

        def run(env: Env) -> Any:
            out = {}
            for key, evaluate, node in runs:
                value = evaluate(env)
                if value.__class__ not in DATUM_TYPES:
                    value = convert_value(as_datum, env, value, node, path)
                out[key] = value
            if "$reql_type$" in out:
                return convert_at_path(_object, env, out, path)
            return out

        return Node(run, Term.MAKE_OBJ, path, raw, combined_determinism(nodes.values()), optargs=nodes)

    def compile_call(
        self, spec: TermSpec, raw: list[Any], path: Path, run_with: Callable[[list[Node]], Run] | None = None
    ) -> Node:
        """Compiles a term whose body takes evaluated arguments.

        `run_with` builds a faster closure for when the number of arguments is known.
        """
        raw_arguments, raw_optargs = self.split(raw, path)
        arguments = [
            self.child(raw_argument, (*path, at), spec.id, at == 0) for at, raw_argument in enumerate(raw_arguments)
        ]
        between_passes = self.yield_between_passes(arguments)
        has_args = has_spread(arguments)
        between_passes()
        if not has_args and not spec.takes_count(len(arguments)):
            raise ReqlCompileError(f"Expected {spec.arity()} but found {len(arguments)}.", path)
        optargs = self.compile_optargs(spec, raw_optargs, path)
        determinism = spec.determinism | combined_determinism(arguments) | combined_determinism(optargs.values())
        between_passes()
        if run_with is None or has_args:
            run = call_runner(spec, arguments, optargs, path, has_args)
        else:
            run = run_with(arguments)
        between_passes()
        node = Node(run, spec.id, path, raw, determinism, arguments=arguments, optargs=optargs)
        has_predicate = spec.id is Term.COUNT and len(arguments) > 1  # it then acts as a filter
        if spec.traits & AGGREGATES and "index" not in optargs and not has_predicate and _is_sequence(arguments):
            node.producer = lambda env: _source_of(arguments[0])
        return node

    def yield_between_passes(self, nodes: Sized) -> Callable[[], object]:
        """Returns the function to call between two passes over the nodes of one term."""
        return self.maybe_yield if len(nodes) > WIDE_ARGUMENTS else never_yield

    def compile_optargs(self, spec: TermSpec, raw_optargs: dict[str, Any], path: Path) -> dict[str, Node]:
        """Compiles the term's own optargs, and adds the global optargs that apply to it."""
        optargs: dict[str, Node] = {}
        for name, raw in raw_optargs.items():
            if name not in spec.optargs:
                raise ReqlCompileError(f"Unrecognized optional argument `{name}`.", (*path, name))
            optargs[name] = self.child(raw, (*path, name), spec.id, first=False)
        if self.global_optargs:
            for name in spec.optargs:
                if name not in optargs and name in self.global_optargs:
                    optargs[name] = self.global_optargs[name]
        return optargs

    def new_slot(self) -> int:
        self.slot_count += 1
        return self.slot_count - 1

    def slot_of(self, name: int) -> int | None:
        """Returns a variable's slot and marks it as used; None if it is not in scope."""
        self._seen.add(name)
        return self.scope.variables.get(name)

    def slot_of_row(self) -> int:
        """Like `slot_of`, for `r.row`."""
        self._seen.add(IMPLICIT_ROW)
        return self.scope.implicit_slot

    def with_variables(
        self, names: list[int], compile_body: Callable[[], Node]
    ) -> tuple[tuple[int, ...], Node, Captures]:
        """Compiles a function's body with its variables in scope. Returns (slots, body, captures)."""
        self.function_count += 1
        outer, seen_outside = self.scope, self._seen
        slots = tuple(self.new_slot() for _ in names)
        scope = Scope(
            {**outer.variables, **dict(zip(names, slots, strict=True))}, outer.implicit_depth, outer.implicit_slot
        )
        seen: set[int | None] = set()
        self._seen = seen
        if has_row := len(names) == 1 and names[0] >= 0:  # negative names are internal and never bind r.row
            scope.implicit_depth += 1
            scope.implicit_slot = slots[0]
        self.scope = scope
        try:
            body = compile_body()
        finally:
            self.scope, self._seen = outer, seen_outside
        seen.difference_update(names)
        if has_row:
            seen.discard(IMPLICIT_ROW)
        seen_outside |= seen
        variables = {name: outer.variables[name] for name in seen if name is not IMPLICIT_ROW}
        implicit_slot = outer.implicit_slot if IMPLICIT_ROW in seen else -1
        return slots, body, Captures(variables, outer.implicit_depth, implicit_slot)


def _yielding(run: Run) -> Run:
    def yield_and_run(env: Env) -> Any:
        env.maybe_yield()
        return run(env)

    return yield_and_run


def _is_sequence(arguments: list[Node]) -> bool:
    """Whether the aggregated argument may be a sequence; `count` also accepts strings and objects."""
    node = arguments[0]
    return (
        not has_trait(node.term, RETURNS_OBJECT)
        and node.constant.__class__ not in (str, dict)
        and node.term != Term.ARGS
    )


def _source_of(node: Node) -> Node:
    """Returns the term blamed for an aggregation's value: its sequence, looking through limit, slice and skip."""
    while node.term in (Term.LIMIT, Term.SLICE, Term.SKIP):
        node = node.arguments[0]
    return node


def _canonical_of(env: Env, value: Any) -> Any:
    return d.canonical(value)


def _object(env: Env, value: dict[str, Any]) -> Any:
    """Validates an object of canonical values as the pseudo-type that it claims to be, if any."""
    return d.checked_object(value)


def make_func(env: Env, slots: tuple[int, ...], body: Node, raw: Any, captured: Captures) -> Func:
    """A function value over a compiled body."""
    matches = body.term in (Term.MAKE_OBJ, Term.DATUM) and not d.is_ptype(body.constant, d.BINARY)
    func = Func(env, slots, body.run, body.path, body.determinism, raw, matches, captured)
    func.compiled_body = body
    if len(slots) == 1:
        func.body = body
    return func


def _run_and_end_state(path: Path, run: Callable[[Env], Any], env: Env) -> Any:
    """Runs a term that writes or waits. Later terms must see its effect, so they read a new state."""
    outer_holds, env.holds_write = env.holds_write, path in env.last_writes
    try:
        return run(env)
    finally:
        env.holds_write = outer_holds
        env.end_state()
        env.read_prepared = False  # a soft write may not be applied yet
