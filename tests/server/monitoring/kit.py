"""Running queries, for the tables that list them."""

from rewinddb.proxy.clients import RunningQuery

IDS = [f"00000000-0000-4000-8000-00000000000{at}" for at in range(3)]


class Queries:
    """Two running queries of two users."""

    def __init__(self) -> None:
        self.killed: list[str] = []

    def running(self, query_id: str = "") -> list[RunningQuery]:
        body = b'[1,[15,[[14,["d"]],"t"]],{}]'
        return [
            RunningQuery(IDS[at], at, user, ("10.0.0.1", 5000 + at), 1.5 + at, body)
            for at, user in enumerate(("admin", "ann"))
            if IDS[at] not in self.killed and query_id in ("", IDS[at])
        ]

    def kill(self, query_id: str) -> bool:
        self.killed.append(query_id)
        return True
