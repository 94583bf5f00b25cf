"""Scopes, variables and the order of statements in a syntax tree."""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterator
from itertools import combinations
from typing import Final

SCOPES: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda, ast.ClassDef)
COMPREHENSIONS: Final = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
EXITS: Final = frozenset({"exit", "quit", "_exit"})


def end_of(node: ast.AST) -> tuple[int, int]:
    return getattr(node, "end_lineno", 0), getattr(node, "end_col_offset", 0)


class Tree:
    """A module with links from each node to its parent. `parents` lists outer nodes first."""

    def __init__(self, module: ast.Module) -> None:
        self.parents = {child: node for node in ast.walk(module) for child in ast.iter_child_nodes(node)}
        self._names: dict[ast.AST, dict[str, list[ast.AST]]] = {}

    def ancestors(self, node: ast.AST) -> Iterator[ast.AST]:
        """Yields the nodes around a node, up to and including its scope."""
        while True:
            yield (node := self.parents[node])
            if isinstance(node, (*SCOPES, ast.Module)):
                return

    def scope(self, node: ast.AST) -> ast.AST:
        return [*self.ancestors(node)][-1]

    def names(self, scope: ast.AST) -> dict[str, list[ast.AST]]:
        """Returns the nodes that mention each name, also in nested scopes."""
        if scope not in self._names:
            names: dict[str, list[ast.AST]] = defaultdict(list)
            for node in ast.walk(scope):
                match node:
                    case ast.Name(name) | ast.arg(name):
                        names[name].append(node)
                    case ast.Global(declared) | ast.Nonlocal(declared):
                        for name in declared:
                            names[name].append(node)
            self._names[scope] = names
        return self._names[scope]

    def is_local(self, variable: ast.Name) -> bool:
        mentions = self.names(self.scope(variable))[variable.id]
        return not any(isinstance(node, ast.Global | ast.Nonlocal) for node in mentions)

    def assigned_values(self, variable: ast.Name) -> list[ast.expr | None]:
        """Returns what its scope binds a variable to, with None for anything but a plain assignment."""
        values: list[ast.expr | None] = []
        for node in self.names(self.scope(variable))[variable.id]:
            match node, self.parents[node]:
                case (ast.Name(_, ast.Load()), _) | (_, ast.AugAssign()):
                    pass
                case _, ast.Assign([_], value) | ast.AnnAssign(_, _, value):
                    values.append(value)
                case _:
                    values.append(None)
        return values

    def may_follow(self, node: ast.AST, earlier: ast.AST) -> bool:
        """Whether a node can be evaluated after another: it is below it, in a closure, or in the same loop."""
        if end_of(node) > end_of(earlier) or self.scope(node) is not self.scope(earlier):
            return True
        shared = {*self.ancestors(node)} & {*self.ancestors(earlier)}
        return any(isinstance(one, (ast.For, ast.While, ast.IfExp, *COMPREHENSIONS)) for one in shared)

    def following(self, statement: ast.AST) -> list[ast.stmt]:
        """Returns the rest of a statement's block."""
        for _, block in ast.iter_fields(self.parents[statement]):
            if isinstance(statement, ast.stmt) and isinstance(block, list) and statement in block:
                return block[block.index(statement) + 1 :]
        return []

    def path_from(self, node: ast.AST) -> Iterator[ast.AST]:
        """Yields what is on one path with an expression, up to the end of its function, in order."""
        is_optional = False
        for parent in self.ancestors(node):
            is_optional |= isinstance(parent, ast.IfExp) and node is not parent.test
            yield from self.following(node)
            match parent:
                case ast.Return() | ast.Lambda():
                    yield from [] if is_optional else [parent]
                    return
                case ast.If(head) | ast.While(head) | ast.For(_, head) | ast.Match(head) if head is node:
                    yield parent
                case ast.Try(body, _, orelse, finalbody):
                    yield from [parent] if node in finalbody else orelse if node in body else []
            node = parent


def alternatives(tree: Tree) -> Iterator[tuple[list[ast.stmt], list[ast.stmt]]]:
    """Yields pairs of blocks of which only one runs. An early exit, or a second `if`, may stand for an `else`."""
    for node in tree.parents:
        if isinstance(node, ast.Match):
            yield from combinations([case.body for case in node.cases], 2)
        elif isinstance(node, ast.If):
            rest = tree.following(node)
            yield node.body, node.orelse + (rest if _leaves_block(node.body[-1]) else [])
            if rest and isinstance(other := rest[0], ast.If) and _are_opposite(node.test, other.test):
                yield node.body, other.body


def _leaves_block(statement: ast.stmt) -> bool:
    match statement:
        case ast.Expr(ast.Call(ast.Name(name) | ast.Attribute(_, name))):
            return name in EXITS
    return isinstance(statement, ast.Return | ast.Raise | ast.Break | ast.Continue)


def _are_opposite(one: ast.expr, other: ast.expr) -> bool:
    return any(ast.dump(ast.UnaryOp(ast.Not(), a)) == ast.dump(b) for a, b in ((one, other), (other, one)))
