"""Fixes faults of the official driver when imported. docs/python-api.md lists those that remain."""

import os
import ssl
import threading
from datetime import timedelta
from types import GenericAlias, SimpleNamespace
from typing import Any, Final

from rethinkdb import ast, net
from rethinkdb.errors import ReqlDriverCompileError, ReqlError
from rethinkdb.handshake import HandshakeV1_0

CURRENT_SSL: Final = SimpleNamespace(**vars(ssl) | {"PROTOCOL_SSLv23": ssl.PROTOCOL_TLS_CLIENT})
"""Stands in for the `ssl` module, from which the driver takes a protocol constant that causes a warning."""

_CONDITIONS: Final = (
    *(ast.RqlBiCompareOperQuery, ast.And, ast.Or, ast.Not),
    *(ast.Contains, ast.HasFields, ast.IsEmpty, ast.Match, ast.During, ast.Intersects, ast.Includes),
)
_init_handshake: Final = HandshakeV1_0.__init__
_init_time_zone: Final = ast.RqlTzinfo.__init__


def _is_from_variable(term: Any) -> bool:
    """Whether it is a function's argument or is computed from one, such as `row["done"]`, and so may be a condition."""
    source = term
    while source._args and not isinstance(source, ast.Var):
        source = source._args[0]
    return isinstance(source, ast.Var) or (isinstance(source, ast.ImplicitVar) and source is not term)


def _refuse_truth_of_condition(term: Any) -> bool:
    """Python would reduce `a == 1 and b == 2` to its second half. Other terms stay true, as in `query or default`."""
    if isinstance(term, _CONDITIONS) or _is_from_variable(term):
        raise ReqlDriverCompileError(
            "A ReQL condition has no truth value, so `if`, `and`, `or`, `not`, `in` and `a < b < c` cannot be applied "
            "to it. Use &, |, ~ and r.branch, as in `(a == 1) & (b == 2)`."
        )
    return True


def _get_item_or_slice(self: Any, index: Any) -> Any:
    """Does what the driver does, without testing the truth of a slice's bounds if they are terms."""
    if type(index) is not slice:
        return ast.Bracket(self, index, bracket_operator=True)
    start, stop = (bound if isinstance(bound, ast.RqlQuery) else bound or 0 for bound in (index.start, index.stop))
    if isinstance(stop, ast.RqlQuery) or stop:
        return ast.Slice(self, start, stop, bracket_operator=True)
    return ast.Slice(self, start, -1, right_bound="closed", bracket_operator=True)


def _init_with_any_password(
    self: Any, decoder: Any, encoder: Any, host: Any, port: Any, user: Any, password: Any
) -> None:
    """The driver supports only Latin-1 passwords. Sends all others as UTF-8."""
    if isinstance(password, str) and any(ord(character) > 0xFF for character in password):
        password = password.encode("utf-8").decode("latin-1")  # the driver's Latin-1 encoding then yields UTF-8
    _init_handshake(self, decoder, encoder, host, port, user, password)


def _init_with_signed_minutes(self: Any, offsetstr: str) -> None:
    """The driver reads "-03:30" as -3 hours plus 30 minutes."""
    _init_time_zone(self, offsetstr)
    if offsetstr.startswith("-"):
        self.delta -= 2 * timedelta(minutes=int(offsetstr.partition(":")[2]))


def _replace_inherited_lock() -> None:
    """Another thread of the parent may have been numbering a function's variables."""
    ast.Func.lock = threading.Lock()


ReqlError.outcome = None  # a client sets it from the response
ast.RqlQuery.__class_getitem__ = classmethod(GenericAlias)  # the stubs make it generic
ast.RqlQuery.__bool__ = _refuse_truth_of_condition
ast.RqlQuery.__getitem__ = _get_item_or_slice
ast.RqlTzinfo.__init__ = _init_with_signed_minutes
HandshakeV1_0.__init__ = _init_with_any_password
net.ssl = CURRENT_SSL
# The TLS handshake verifies the host. The driver then does so again, with code that knows no IP addresses.
net.match_hostname = lambda certificate, hostname: None
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_replace_inherited_lock)
