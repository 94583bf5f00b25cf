"""The servers to which a login is delegated."""

from rewinddb.migration.upstream.servers import UpstreamServers


class FakeAuthServers:
    """The servers that have the passwords of `users`."""

    def __init__(self, port, *users):
        self._users = users
        self.salt = None
        self.connect = UpstreamServers((("127.0.0.1", port),)).connect

    def have(self, user):
        return user in self._users

    def allows_local_fallback(self, user):
        return user == "bob"

    def is_trusted(self, user, salt):
        return self.salt in (None, salt)
