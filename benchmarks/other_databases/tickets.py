"""The rows that all systems load: support tickets of about 900 bytes. Each follows from its number."""

import csv
import json
from pathlib import Path
from random import Random
from typing import Any, Final

TICKETS_PER_ACCOUNT: Final = 10
QUEUES: Final = ("billing", "delivery", "login", "returns", "sales", "security")
INDEXED: Final = ("account", "opened")
LONG_MINUTES: Final = 400
FIRST_TENTH: Final = "19"  # the keys below it
_WORDS: Final = ["".join(Random(n).choices("aaeeiioubcdghlmnrst", k=3 + n % 6)) for n in range(2000)]


def key(number: int) -> str:
    return Random(number).randbytes(12).hex()


def ticket(number: int) -> dict[str, Any]:
    rng = Random(f"ticket {number}")

    def words(count: int) -> str:
        return " ".join(rng.choices(_WORDS, k=count))

    return {
        "_id": key(number),
        "account": f"a{number // TICKETS_PER_ACCOUNT}",
        "opened": f"{2020 + rng.randrange(6)}-{rng.randint(1, 12):02}-{rng.randint(1, 28):02} {number}",
        "queue": rng.choice(QUEUES),
        "minutes": rng.randrange(600),
        "revision": 0,
        "subject": words(6),
        "reporter": {"name": words(2), "email": f"{words(1)}@example.com", "rating": rng.randrange(11, 50, 2) / 10},
        "labels": rng.sample(_WORDS[:30], 3),
        "replies": [
            {"by": words(1), "text": words(18), "is_public": rng.random() < 0.8} for _ in range(rng.randint(2, 5))
        ],
    }


class Tickets:
    """Writes the files to import, and knows the results of the queries on them."""

    def __init__(self, folder: Path, count: int) -> None:
        self.count = count
        self.json_file, self.csv_file = folder / "tickets.jsonl", folder / "tickets.csv"
        self.columns = list(ticket(0))
        self.minutes = self.long_billing = 0
        with self.json_file.open("w") as lines, self.csv_file.open("w", newline="") as sheet:
            writer = csv.writer(sheet)
            writer.writerow(self.columns)
            for row in map(ticket, range(count)):
                print(json.dumps(row), file=lines)
                writer.writerow(json.dumps(one) if isinstance(one, dict | list) else one for one in row.values())
                self.minutes += row["minutes"]
                self.long_billing += row["queue"] == "billing" and row["minutes"] > LONG_MINUTES
