"""A server's alerts. It always records destructive queries, but loads what sends alerts only if it has a target."""

from collections.abc import Callable
from functools import partial

from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.server.alerts.accidents import AccidentReporter, IsRecoverable
from rewinddb.server.alerts.documents import ALERTS, TARGETS
from rewinddb.server.context import ServerContext
from rewinddb.server.on_demand import OnDemand
from rewinddb.server.system_tables import SystemTable


class Alerts:
    """Adds the table `alert_targets`. Call `tick` once per second."""

    def __init__(self, context: ServerContext, is_recoverable: IsRecoverable) -> None:
        self._context = context
        self._has_unrecorded = context.directory.alert_state not in ("", "{}")
        self._accidents = AccidentReporter(
            context.replica.destructive, context.documents, context.propose, is_recoverable, monotonic_seconds
        )
        self._sending = sending = OnDemand(context, "alerts", partial(_import_sending, context), self._is_in_use)
        sending.declare(
            SystemTable(TARGETS.name, key="name", changes_catalog=True, admin_only=True, is_leader_only=True)
        )
        sending.open()
        self.begin, self.issues = sending.start_if_in_use, sending.issues

    def _is_in_use(self) -> bool:
        catalog = self._context.machine.catalog
        return self._has_unrecorded or bool(catalog.documents(TARGETS.name) or catalog.documents(ALERTS.name))

    def tick(self) -> None:
        self._accidents.tick()
        self._sending.tick()
        if tick := self._sending.service:
            tick()


def _import_sending(context: ServerContext) -> Callable[[], Callable[[], None]]:
    from rewinddb.server.alerts.sending import start_sending

    return partial(start_sending, context)
