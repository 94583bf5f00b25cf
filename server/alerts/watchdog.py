"""Sends an alert while the event loop is blocked, as it is when the disk does not even accept a write.

The alert service runs on that loop, and a single server has no other member to miss it. So a thread checks that the
loop answers. The service takes over the alert once the loop runs again, and resolves it.
"""

import logging
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rewinddb.model.errors import RewindError
from rewinddb.model.issue import Issue
from rewinddb.server.alerts.documents import Alert, AlertTarget, Notification
from rewinddb.server.alerts.messages import AlertSource
from rewinddb.server.alerts.state import fired, notification, undelivered, with_delivery
from rewinddb.server.host.work_threads import CallFromThread
from rewinddb.server.monitoring.health_issues import MEMBER_STALLED

log = logging.getLogger("rewinddb.server")

CHECK_INTERVAL_S: Final = 5.0
MIN_BLOCKED_S: Final = 15.0


@dataclass(eq=False, repr=False)
class LoopWatchdog:
    """Create it on the event loop's thread.

    Args:
        delay_s: The setting `alerts.begin_after_ms`.
        send: Notifies a target, and blocks until it has answered.
        adopt: Called on the loop with an alert that was sent.
    """

    server_id: str
    delay_s: float
    soon: CallFromThread
    send: Callable[[AlertTarget, AlertSource, Sequence[Notification]], None]
    adopt: Callable[[Alert], None]

    def __post_init__(self) -> None:
        self._delay_s = max(self.delay_s, MIN_BLOCKED_S)
        self._loop_thread = threading.get_ident()
        self._receivers: tuple[Mapping[str, AlertTarget], AlertSource] | None = None

    def watch(self, targets: Mapping[str, AlertTarget], source: AlertSource) -> None:
        """Sets whom to notify, since the thread must not read the catalog. The first target starts it."""
        is_running = self._receivers is not None
        if targets or is_running:
            self._receivers = (targets, source)
        if targets and not is_running:
            threading.Thread(target=self._run, name="watchdog", daemon=True).start()

    def _run(self) -> None:
        while True:
            answered, alert = threading.Event(), None
            self.soon(answered.set)
            blocked_s = 0.0  # counted in checks, which excludes a pause of the whole process
            while not answered.wait(CHECK_INTERVAL_S):
                blocked_s += CHECK_INTERVAL_S
                if blocked_s >= self._delay_s:
                    alert = self._notify(alert, blocked_s)
            if alert is not None:
                self.soon(self.adopt, alert)
            time.sleep(CHECK_INTERVAL_S)

    def _notify(self, alert: Alert | None, blocked_s: float) -> Alert:
        """Sends the alert to the targets that lack it."""
        assert self._receivers is not None
        (targets, source), now_ms = self._receivers, time.time_ns() // 1_000_000
        if alert is None:
            issue = self._issue(source.server, blocked_s)
            log.error("%s", issue.description)
            alert = fired(issue.id, issue, None, dict.fromkeys(targets, False), now_ms - int(1000 * blocked_s))
        for name, target in targets.items():
            if undelivered({alert.id: alert}, name, target.critical_only):
                try:
                    self.send(target, source, [notification(alert, name, target.critical_only, now_ms)])
                except RewindError as error:
                    log.debug("the alert did not reach %s: %s", name, error)  # the next check tries again
                else:
                    alert = with_delivery(alert, name, alert.open_state)
        return alert

    def _issue(self, name: str, blocked_s: float) -> Issue:
        """It has the ID of this server's `member_stalled`, which often follows."""
        code = sys._current_frames()[self._loop_thread].f_code
        text = (
            f"Server {name}: It has served nobody for {blocked_s:.0f} seconds, because its main thread is blocked in "
            f"`{code.co_name}` of {Path(code.co_filename).name}. Check whether its disk hangs."
        )
        return Issue.critical(MEMBER_STALLED, f"{self.server_id} ", text, {"server": name})
