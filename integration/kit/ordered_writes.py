"""A client whose `noreply` writes of mixed sizes record in their row whether they ran in order."""

from rethinkdb import r

SEQUENCES = r.table("sequences")
PADDING_BYTES = {0: 40, 3000: 8, 150_000: 1, 600_000: 0.3}
"""With their weights. A link sends the third in slices, and the leader yields while it parses the last."""


class OrderedWrites:
    """Numbers the writes of one connection to a new row."""

    def __init__(self, connection, rng):
        self._connection, self._rng = connection, rng
        created = SEQUENCES.insert({"last": 0, "count": 0, "overtaken": []}).run(connection)
        self._row = SEQUENCES.get(created["generated_keys"][0])
        self.sent = 0

    def send(self, *, noreply=True):
        self.sent = number = self.sent + 1
        [size] = self._rng.choices(list(PADDING_BYTES), list(PADDING_BYTES.values()))
        overtaken = r.branch(r.row["last"] < number, r.row["overtaken"], r.row["overtaken"].append(number))
        change = {"last": number, "count": r.row["count"] + 1, "overtaken": overtaken, "size": r.count("x" * size)}
        self._row.update(change).run(self._connection, noreply=noreply)

    def finish(self):
        """Ends with an awaited write. Returns the numbers that ran late or twice, and how many did not run."""
        self.send(noreply=False)
        self._connection.noreply_wait()
        row = self._row.run(self._connection)
        return row["overtaken"], self.sent - row["count"]
