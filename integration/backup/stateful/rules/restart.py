"""A restart, clean or by `kill -9`, changes nothing, including what is known about the past."""

from integration.backup.stateful.machine import Machine, step


class RestartRules(Machine):
    share = 0.05
    has_restarted = False

    @step(weight=8, when=lambda self: not self.has_restarted and len(self.model.snapshots) > 8)
    def restart(self):
        is_crash = self.choose([False, True])
        self.log("kill -9 and restart" if is_crash else "restart")
        self.server.restart(is_crash)
        self.has_restarted = True
