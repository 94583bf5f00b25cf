"""The server's end of the pipe of a vault job."""

from rewinddb.server.jobs.pipe import NullPipe


class Pipe(NullPipe):
    """Records events and steps, and delivers `commands` once the vault has been opened."""

    def __init__(self, *commands):
        super().__init__()
        self.sent, self.steps, self.commands = [], [], list(commands)

    def send(self, event):
        self.sent.append(event)

    def step(self, what, done, total):
        assert 0 <= done <= total
        self.steps.append((what, done, total))

    def latest_command(self, timeout_s):
        assert self.sent
        return self.commands.pop(0)
