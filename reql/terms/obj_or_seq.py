"""Framework for terms that apply to an object or to each object of a sequence, such as pluck and merge.

Each term is written once, as a function of one object. This module extends it to sequences (terms/obj_or_seq.cc).

`ObjectTermPlan.run` unwraps `r.args` and grouped data. `apply` then chooses a path by the type of the input:

    an object                     prepare(env)(object)
    a large row from `get`        the same on a part of it (`_apply_to_large_row`)
    a sequence, in chunks         ForEachObject.apply
        SKIP_MAP                      _skip_map
        FILTER                        Presence.keep_plain if it can decide the chunk, else _holds
        MAP, merge with a function    generated code (`runtime/row_code`), once that is worth generating
        any other MAP                 the prepared function, called directly on plain objects

`ForEachObject._one` defines the result for a row of a sequence, and each faster path falls back to it. The methods
`reads`, `step` and `growth` evaluate no row. They describe the term to the scan, the planner and the size checks.
"""

import weakref
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Any, Final

from rewinddb.model.errors import (
    THE_TERM,
    Path,
    ReqlCompileError,
    ReqlError,
    ReqlNonExistenceError,
    ReqlQueryLogicError,
)
from rewinddb.model.index_function import Fields
from rewinddb.model.pacing import stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values.json_size import MAX_TEXT_BYTES
from rewinddb.model.values.lazy_row import MAX_PATHS, FieldPath, LazyRow, Test, path_tree
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.read_paths import NO_FIELDS, fields_read
from rewinddb.reql.runtime.row_code import is_worth_generating, row_code, run_loop
from rewinddb.reql.runtime.stored_values import Grouped, SingleSelection
from rewinddb.reql.runtime.values import (
    DATUM_TYPES,
    NativeFunc,
    as_array,
    as_bool,
    as_datum,
    describe_short,
    yielding_rows,
)
from rewinddb.reql.streams.operations import Operation, RowEdit, Rows
from rewinddb.reql.streams.row_sources import (
    as_stream,
    is_sequence,
    materialize_if_array,
    over_groups,
    preserve_selection,
)
from rewinddb.reql.streams.row_steps import RowStep, term_step
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import (
    MISSING,
    Node,
    combined_determinism,
    convert_at_path,
    convert_value,
    producer_path,
)
from rewinddb.reql.syntax.output_size import constant_growth, growth_of
from rewinddb.reql.syntax.registry import ALWAYS, CONSTANT_NOW, NEVER, TERMS, Converter, fail, has_trait, special
from rewinddb.reql.syntax.traits import FIRST, NAMES_FIELDS, RETURNS_PARTS
from rewinddb.reql.terms.filter_placement import add_filter
from rewinddb.reql.terms.predicates import Presence

MAP: Final = "map"  # on a sequence, returns the result for each object
FILTER: Final = "filter"  # keeps the objects for which it is true; preserves a selection
SKIP_MAP: Final = "skip_map"  # like MAP, but skips objects that raise a non-existence error


ForObject = Callable[[dict[str, Any]], Any]
Prepare = Callable[..., ForObject]


def obj_or_seq(
    id: Term,
    name: str,
    args: str,
    *,
    poly: str,
    takes: Sequence[Converter | None] = (as_datum,),
    ptypes: frozenset[str] = frozenset(),
    literal_ok: bool = False,
    determinism: int = ALWAYS,
    traits: int = 0,
    lifts: range = FIRST,
) -> Callable[[Prepare], Prepare]:
    """Declares a term from a function (env, *arguments after the first) -> function of one object.

        @obj_or_seq(Term.PLUCK, "pluck", "1..*", poly=MAP)
        def pluck(env, *paths):
            spec = parse(paths)                     # once for all objects
            return lambda obj: project(obj, spec)   # for each; obj is not to be changed

    Both functions may raise or call `fail(..., at=i)`, where the object is argument 0. Nondeterministic arguments
    (r.uuid(), other tables) are reevaluated for each object, and so is the outer function.

    Args:
        args: The arity including the object, as in `@term`.
        poly: The behavior on sequences: MAP, FILTER or SKIP_MAP.
        takes: Converters for the arguments after the first; the last repeats. None passes a value unchanged.
        ptypes: The pseudo-types (`GEOMETRY`) accepted as objects; others are rejected.
        literal_ok: Whether `r.literal` is allowed in the arguments after the first.
    """

    def declare(prepare: Prepare) -> Prepare:
        def compile(compiler: Compiler, raw: list[Any], path: Path) -> Node:
            plan = ObjectTermPlan(
                compiler, id, raw, path, prepare, poly=poly, takes=takes, ptypes=ptypes, literal_ok=literal_ok
            )
            node = Node(plan.run, id, path, raw, plan.determinism | determinism, arguments=plan.nodes)
            node.plan = plan if plan.no_recurse is None else None
            return node

        special(id, name, args, optargs={"_NO_RECURSE_": as_bool}, determinism=determinism, traits=traits, lifts=lifts)(
            compile
        )
        return prepare

    return declare


class ObjectTermPlan:
    """One compiled term of this kind: its arguments and how to apply it.

    Attributes:
        is_result: It is the root of a query, so its value is only sent to the client, and may stay JSON text.
    """

    __slots__ = (
        "_kinds",
        "_prepare",
        "_ptypes",
        "_spec",
        "determinism",
        "has_stable_arguments",
        "id",
        "is_result",
        "no_recurse",
        "nodes",
        "path",
        "poly",
        "row_body",
        "row_determinism",
    )  # fmt: skip

    def __init__(
        self,
        compiler: Compiler,
        id: Term,
        raw: list[Any],
        path: Path,
        prepare: Prepare,
        *,
        poly: str,
        takes: Sequence[Converter | None],
        ptypes: frozenset[str] = frozenset(),
        literal_ok: bool = False,
    ) -> None:
        arguments, raw_optargs = compiler.split(raw, path)
        self.id = id
        self.is_result = False
        self._spec = spec = TERMS[id]
        self.path = path
        self.poly = poly
        self.nodes = [
            compiler.child(argument, (*path, at), id, at == 0, literal_ok if at else None)
            for at, argument in enumerate(arguments)
        ]
        if not any(node.term == Term.ARGS for node in self.nodes) and not spec.takes_count(len(self.nodes)):
            raise ReqlCompileError(f"Expected {spec.arity()} but found {len(self.nodes)}.", path)
        self.no_recurse = compiler.compile_optargs(spec, raw_optargs, path).get("_NO_RECURSE_")
        self._prepare = prepare
        self._kinds = tuple(takes)
        self._ptypes = ptypes
        self.determinism = combined_determinism(self.nodes)
        self.row_determinism = combined_determinism(self.nodes[1:])  # excluding the sequence itself
        self.row_body = self._row_body(compiler, raw) if id is Term.MERGE else None
        # The value of a function argument is the same function each time, whatever its body does.
        self.has_stable_arguments = all(node.determinism != NEVER or node.term == Term.FUNC for node in self.nodes[1:])

    def _row_body(self, compiler: Compiler, raw: list[Any]) -> Node | None:
        """If an argument is a function, builds a row function body for the term, so that code can be generated."""
        others = self.nodes[1:]
        if self.no_recurse is not None or not any(node.term == Term.FUNC for node in others):
            return None
        if any(node.term != Term.FUNC and node.constant is MISSING for node in others):
            return None  # it may be row-independent and slow
        row = Node(_no_body, Term.VAR, self.path, raw)
        row.slot = compiler.new_slot()
        body = Node(_no_body, self.id, self.path, raw, self.row_determinism, arguments=[row, *others])
        body.plan = self
        return body

    def run(self, env: Env) -> Any:
        nodes = self.nodes
        if not nodes or nodes[0].term == Term.ARGS:
            return self._run_spread(env)
        value = nodes[0].run(env)
        if value.__class__ is Grouped:
            return self._over_groups(env, value)
        return self.apply(env, value, nodes[0], ())

    def _run_spread(self, env: Env) -> Any:
        """Handles an object that comes from `r.args`."""
        leading: list[Any] = []
        if self.nodes:
            leading = list(convert_value(as_array, env, self.nodes[0].run(env), self.nodes[0], self.path))
        if not leading:
            raise ReqlQueryLogicError(f"Expected {self._spec.arity()} but found 0.", self.path)
        return self.apply(env, leading[0], None, tuple(leading[1:]))

    def _over_groups(self, env: Env, grouped: Grouped) -> Grouped:
        try:
            return over_groups(env, grouped, lambda group_value: self.apply(env, group_value, None, ()))
        except ReqlError as error:
            self.blame(env, error)
            raise

    def apply(self, env: Env, value: Any, node: Node | None, leading: tuple[Any, ...]) -> Any:
        """Applies the term to its first argument. `node` produced it; None for `r.args` or a group."""
        obj = value
        if value.__class__ not in DATUM_TYPES and value.__class__ is SingleSelection:
            if (row := value.large_row()) is not None and node is not None:
                return self._apply_to_large_row(env, value, row, node, leading)
            obj = convert_at_path(as_datum, env, value, self.path)
        if obj.__class__ is dict:
            if d.PTYPE_KEY in obj:
                self._check_value(env, obj, node)
            try:
                return self.prepare(env, leading)(obj)
            except ReqlError as error:
                self.blame(env, error)
                raise
        if obj.__class__ is list or is_sequence(obj):
            return self._apply_to_sequence(env, obj, leading)
        self._check_value(env, value, node)
        raise AssertionError("a non-object passed the type check")

    def _apply_to_large_row(
        self, env: Env, value: SingleSelection, row: LazyRow, node: Node, leading: tuple[Any, ...]
    ) -> Any:
        """Decodes only the fields that the term reads or changes. A result has the others as they are stored."""
        if (paths := self.named_paths(leading)) is not None:
            tree = path_tree(paths)
            if self.poly != SKIP_MAP or tree.keys() <= row.members.keys():  # else the error shows the row
                return self.apply(env, row.read(tree), node, leading)
        elif (dropped := self.dropped_names(env, leading)) is not None:
            return self._from_text(value, row.replaced(dropped))
        elif self.is_result and not leading and (edit := self.edit(env)) and edit.reads <= row.members.keys():
            touched = edit.reads | edit.changes
            if not touched >= row.members.keys():
                edited = self.apply(env, row.read(dict.fromkeys(touched)), node, leading)
                return self._from_text(value, row.replaced(touched, d.dumps(edited, env.pace)))
        return self.apply(env, value.datum(), node, leading)

    def _from_text(self, source: SingleSelection, text: bytes) -> Any:
        """Returns a changed row as the term's value. The evaluator sends the text of a selection as it is."""
        is_sent = self.is_result and len(text) <= MAX_TEXT_BYTES
        return SingleSelection(source.table, source.key, text) if is_sent else d.loads(text)

    def named_paths(self, leading: tuple[Any, ...]) -> list[FieldPath] | None:
        """Returns the paths that the term selects, if it reads nothing else and they are few constants."""
        if not has_trait(self.id, NAMES_FIELDS) or len(leading) + len(self.nodes) > MAX_PATHS:
            return None
        paths: list[FieldPath] = []
        if not _gather_paths([*leading, *(node.constant for node in self.nodes[1:])], (), paths):
            return None
        return [(*path, Test.PRESENCE) for path in paths] if self.id is Term.HAS_FIELDS else paths

    def dropped_names(self, env: Env, leading: tuple[Any, ...]) -> list[str] | None:
        """Returns the arguments of `without`, if they are a few constant field names."""
        if self.id is not Term.WITHOUT or len(leading) + len(self.nodes) > min(MAX_PATHS, env.array_limit):
            return None
        names = [*leading, *(node.constant for node in self.nodes[1:])]
        return names if {str}.issuperset(map(type, names)) else None

    def edit(self, env: Env) -> RowEdit | None:
        """Returns the fields that `merge` or `without` reads and changes, if they are known and few."""
        if self.is_spread or len(self.nodes) > MAX_PATHS:
            return None
        step = term_step(self.id, self.nodes[1:], env.params)
        if step is None or step.changes is None:
            return None
        reads = NO_FIELDS
        for layer in self.nodes[1:]:
            if layer.term == Term.FUNC:
                if (fields := fields_read(layer.run(env))) is None:
                    return None
                reads |= fields
        if len(self.nodes) > 2 and not reads.isdisjoint(step.changes):  # an earlier layer may remove what is read
            return None
        return RowEdit(reads, step.changes) if len(reads) + len(step.changes) <= MAX_PATHS else None

    def _check_value(self, env: Env, value: Any, node: Node | None) -> None:
        if node is None:
            convert_at_path(self.check_object, env, value, self.path)
        else:
            convert_value(self.check_object, env, value, node, self.path)

    def _apply_to_sequence(self, env: Env, value: Any, leading: tuple[Any, ...]) -> Any:
        if self.no_recurse is not None and convert_at_path(
            as_bool, env, self.no_recurse.run(env), self.no_recurse.path
        ):
            raise self.too_deep()
        stream, operation = as_stream(env, value), ForEachObject(self, env, leading)
        if self.poly != FILTER:
            return materialize_if_array(env, stream.add(operation))
        # `table.has_fields("due")` is offered to the planner like a `filter`, so that an index on `due` can serve it.
        is_stored = (stream.is_stored or stream.left_input is not None) and not stream.grouped
        if is_stored and not self.is_spread and (presence := Presence.of(env, self.nodes[1:])) is not None:
            operation.presence = presence
            return preserve_selection(value, add_filter(env, stream, operation, presence), env, operation)
        return preserve_selection(value, stream.add(operation), env, operation)

    @property
    def is_spread(self) -> bool:
        """Whether the object and further arguments come from `r.args`."""
        return self.nodes[0].term == Term.ARGS

    def too_deep(self) -> ReqlQueryLogicError:
        return ReqlQueryLogicError(f"Cannot perform {self._spec.name} on a sequence of sequences.", self.path)

    def check_object(self, env: Env, value: Any) -> None:
        """Raises for a non-object, or for a pseudo-type that the term does not accept."""
        name = self._spec.name
        if value.__class__ is dict and d.is_object(value):
            kind = value.get(d.PTYPE_KEY)
            if kind is not None and kind not in self._ptypes:
                fail(f"Cannot call `{name}` on objects of type `{d.type_name(value)}`.")
            return
        absent = value is None or (value.__class__ is SingleSelection and value.datum() is None)
        error = ReqlNonExistenceError if absent else ReqlQueryLogicError
        raise error(f"Cannot perform {name} on a non-object non-sequence `{describe_short(value)}`.")

    def prepare(self, env: Env, leading: tuple[Any, ...]) -> ForObject:
        """Evaluates the arguments and returns the per-object function. Argument errors get their paths."""
        values: list[Any] = list(leading)
        producers: list[Node | None] = [None] * len(leading)
        spread = bool(leading)
        for node in self.nodes[1:]:
            if node.term == Term.ARGS:
                items = convert_value(as_array, env, node.run(env), node, self.path)
                values += items
                producers += [None] * len(items)
                spread = True
            else:
                values.append(node.run(env))
                producers.append(node)
        if spread and not self._spec.takes_count(len(values) + 1):
            raise ReqlQueryLogicError(f"Expected {self._spec.arity()} but found {len(values) + 1}.", self.path)
        kinds = self._kinds
        for at, value in enumerate(stepwise(values, env.pace) if spread else values):
            kind = kinds[at] if at < len(kinds) else kinds[-1]
            if kind is not None:
                producer = producers[at]
                if producer is None:
                    values[at] = convert_at_path(kind, env, value, self.path)
                else:
                    values[at] = convert_value(kind, env, value, producer, self.path)
        return self._prepare(env, *values)

    def blame(self, env: Env, error: ReqlError) -> None:
        """Sets an error's path to the argument that it names, else to the term."""
        if error.path is None:
            at = error.at
            if isinstance(at, int) and 0 <= at < len(self.nodes) and self.nodes[at].term != Term.ARGS:
                error.path = producer_path(env, self.nodes[at])
            else:
                error.path = self.path


def _no_body(env: Env) -> Any:
    raise AssertionError("this node exists only for code generation")


def _gather_names(spec: Any, names: set[str]) -> bool:
    """Adds the fields that a path spec names. Returns False if it is invalid or not a constant."""
    if spec.__class__ is str:
        names.add(spec)
        return True
    if spec.__class__ is dict and d.PTYPE_KEY not in spec:
        names.update(spec)
        return True
    return spec.__class__ is list and all(_gather_names(part, names) for part in spec)


def _gather_paths(spec: Any, prefix: FieldPath, paths: list[FieldPath]) -> bool:
    """Adds the paths that a spec selects within `prefix`. Returns False if it is invalid, not a constant, or long."""
    if len(paths) >= MAX_PATHS:
        return False
    if spec.__class__ is str:
        paths.append((*prefix, spec))
    elif prefix and (spec is True or spec in ([], {})):
        paths.append(prefix)
    elif spec.__class__ is dict and d.PTYPE_KEY not in spec:
        return all(_gather_paths(inner, (*prefix, name), paths) for name, inner in spec.items())
    else:
        return spec.__class__ is list and all(_gather_paths(part, prefix, paths) for part in spec)
    return True


class ForEachObject(Operation):
    """Applies the term to every row of a stream. `func` is its single-row form, which `changes` inspects."""

    __slots__ = ("__weakref__", "_body", "_env", "_for_object", "_leading", "_plan", "presence")
    hides_missing_fields = True

    def __init__(self, plan: ObjectTermPlan, env: Env, leading: tuple[Any, ...]) -> None:
        one = partial(ForEachObject._one, weakref.proxy(self))  # a bound method would keep `env` alive in a cycle
        super().__init__(plan.poly, plan.path, NativeFunc(env, one, 1, plan.path, plan.row_determinism))
        self._plan = plan
        self._env = env
        self._leading = leading
        self._for_object: ForObject | None = None
        self._body = None if leading else plan.row_body
        self.presence: Presence | None = None  # the arguments of `has_fields`, if they are known

    @property
    def keeps_rows(self) -> bool:  # type: ignore[override]
        """Whether the term is a filter."""
        return self._plan.poly == FILTER

    @property
    def is_deterministic(self) -> bool:
        return not self._plan.row_determinism & ~CONSTANT_NOW

    @property
    def names(self) -> list[str] | None:
        """Its arguments, if they are all constant field names."""
        names = [*self._leading, *(node.constant for node in self._plan.nodes[1:])]
        return names if all(name.__class__ is str for name in names) else None

    def reads(self) -> Fields | None:
        """The fields that its arguments name."""
        plan = self._plan
        names: set[str] = set()
        if has_trait(plan.id, NAMES_FIELDS) and all(
            _gather_names(name, names) for name in (*self._leading, *(node.constant for node in plan.nodes[1:]))
        ):
            return frozenset(names)
        return None

    def paths(self) -> list[FieldPath] | None:
        return self._plan.named_paths(self._leading)

    def edit(self, env: Env) -> RowEdit | None:
        return self._plan.edit(env)

    def drops(self) -> list[str] | None:
        return self._plan.dropped_names(self._env, self._leading)

    def step(self, env: Env) -> RowStep | None:
        plan = self._plan
        return None if plan.is_spread else term_step(plan.id, plan.nodes[1:], env.params)

    def growth(self, env: Env) -> float:
        body = self._plan.row_body
        if body is not None:
            return growth_of(body, body.arguments[0].slot, env.params)
        if has_trait(self._plan.id, RETURNS_PARTS):
            return 1.0
        constants = [node.constant for node in self._plan.nodes[1:]]
        return inf if MISSING in constants else 1.0 + sum(map(constant_growth, constants))

    def _one(self, row: Any) -> Any:
        """The term's value for one row."""
        plan = self._plan
        try:
            if row.__class__ is not dict or d.PTYPE_KEY in row:
                if row.__class__ is list:
                    raise plan.too_deep()
                plan.check_object(self._env, row)
            for_object = self._for_object
            if for_object is None:
                for_object = plan.prepare(self._env, self._leading)
                if plan.has_stable_arguments:
                    self._for_object = for_object
            return for_object(row)
        except ReqlError as error:
            if error.at == 0:
                error.at = THE_TERM  # a row of the sequence is not an argument
            plan.blame(self._env, error)
            raise

    def apply(self, env: Env, rows: Rows) -> Rows:
        poly = self._plan.poly
        one = self._one
        if poly == SKIP_MAP:
            return self._skip_map(rows)
        if poly == FILTER:
            if self.presence is not None and (kept := self.presence.keep_plain(rows)) is not None:
                return kept
            return [row for row in yielding_rows(env, rows) if self._holds(row)]
        if not rows:
            return rows
        body = self._body
        if body is not None and is_worth_generating(body, len(rows)):
            code = row_code(body, body.arguments[0].slot)
            if code is not None:
                out, fits = run_loop(code, code.each, rows, env, one)
                self._body = body if fits else None
                return out
        out = [one(rows[0])]  # also prepares the function, unless that is done per row
        for_object = self._for_object
        if for_object is None:
            return out + [one(row) for row in yielding_rows(env, rows[1:])]
        return out + [
            for_object(row) if row.__class__ is dict and d.PTYPE_KEY not in row else one(row)
            for row in yielding_rows(env, rows[1:])
        ]

    def _holds(self, row: Any) -> bool:
        try:
            return bool(self._one(row))
        except ReqlNonExistenceError:
            return False

    def _skip_map(self, rows: Rows) -> Rows:
        out: Rows = []
        add = out.append
        one = self._one
        for row in yielding_rows(self._env, rows):
            try:
                value = one(row)
                if value.__class__ not in DATUM_TYPES:
                    value = as_datum(self._env, value)
            except ReqlNonExistenceError:
                continue
            add(value)
        return out
