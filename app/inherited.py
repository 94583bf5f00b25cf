"""Resources that a branch inherits from its parent server (branches) and that settings cannot express."""

import socket
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct

from rewinddb.branches.accounts import ServerAccounts
from rewinddb.model.erasure import Erasure
from rewinddb.server.data.disk_monitor import DISK_NAME
from rewinddb.server.data.disk_space import Space, measure


class Inherited(Struct, frozen=True, kw_only=True):
    """Inherited resources.

    Attributes:
        sockets: listening sockets of the driver port; see `proxy.sockets.open_sockets`.
        disk: like `measure`, limited to the space that the server may use.
        disk_name: the name of that space in error messages.
        is_branch: whether there is a parent server.
        erasures, accounts: those of the parent, which the server applies before it serves.
    """

    erasures: Sequence[Erasure]
    accounts: ServerAccounts | None = None
    sockets: Sequence[socket.socket] = ()
    disk: Callable[[Path], Space] = measure
    disk_name: str = DISK_NAME
    is_branch: bool = False


NOTHING_INHERITED: Final = Inherited(erasures=())
