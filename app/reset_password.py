"""`rewinddb serve --reset-password-file FILE`: replaces a lost `admin` password.

Anyone who can start a server on its data directory may do this. The change is an ordinary replicated write, so it can
be made on any member.
"""

from __future__ import annotations

import logging
from typing import Final

import orjson
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from rewinddb.model.errors import ReqlError
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.ids import Term
from rewinddb.reql.permissions import ADMIN, SYSTEM_DB
from rewinddb.reql.responses import Evaluator, QueryContext

log = logging.getLogger("rewinddb.server")

RETRY_DELAY_S: Final = 1.0


async def reset_password(password: str, evaluator: Evaluator, fibers: FiberPool, reactor: IReactorTime) -> None:
    """Sets the password of `admin`, retrying until there is a leader."""
    users = [Term.TABLE, [[Term.DB, [SYSTEM_DB]], "users"]]
    body = orjson.dumps([1, [Term.UPDATE, [[Term.GET, [users, ADMIN]], {"password": password}]], {}])
    context = QueryContext(ADMIN, ("127.0.0.1", 0), 0, fibers)
    told = ""
    while True:
        setting: Deferred[object] = fibers.run_task(lambda: evaluator.start(body, context))
        try:
            await setting
        except ReqlError as error:
            if error.message != told:
                log.warning("could not reset the password of admin yet: %s", error.message)
                told = error.message
            await deferLater(reactor, RETRY_DELAY_S)
        else:
            log.warning("the password of admin was reset: start the server without --reset-password-file next time")
            return
