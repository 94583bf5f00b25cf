"""Random writers of a replicated table, which record what was acknowledged."""

import random
from contextlib import suppress

from rethinkdb.errors import ReqlError

from integration.kit.replication import SHOP

KEYS = 300
WRITERS = 3
COUNTED = SHOP.table("counted")  # rows whose numbers only grow
DELETED = SHOP.table("deleted")


def write(source, seed, is_over, acknowledged):
    """Writes randomly until stopped, and appends (key, number) of each acknowledged update to `acknowledged`."""
    rng = random.Random(seed)
    while not is_over.is_set():
        with suppress(ReqlError), source.connect() as conn:
            while not is_over.is_set():
                key = rng.randrange(KEYS)
                if rng.random() < 0.6:
                    done = COUNTED.get(key).update(lambda row: {"n": row["n"] + 1}, return_changes=True).run(conn)
                    acknowledged.append((key, done["changes"][0]["new_val"]["n"]))
                elif rng.random() < 0.3:
                    DELETED.get(key).delete().run(conn)
                else:
                    DELETED.insert({"id": key, "by": seed, "n": rng.random()}, conflict="replace").run(conn)
        is_over.wait(0.05)  # the source is down
