"""Deterministic test data for the everyday queries: a chat, sensors and a job queue."""

import random
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from rethinkdb import r

USERS: Final = 400
ROOMS: Final = 60
SENSORS: Final = 80
FIRST_SECOND: Final = datetime(2024, 5, 1, tzinfo=UTC)

_WORDS: Final = [
    "hello", "team", "the", "build", "is", "red", "again", "who", "broke", "it", "can", "somebody", "look", "please",
    "deploy", "at", "noon", "ship", "it", "lunch", "anyone", "thanks", "great", "work", "see", "the", "docs", "for",
    "details", "that", "test", "is", "flaky", "on", "Fridays", "only",
]  # fmt: skip
_QUEUES: Final = ["mail", "thumbnails", "reports", "billing", "search"]
_STATES: Final = ["waiting", "waiting", "running", "done", "done", "done", "failed"]
_ROLES: Final = ["member", "editor", "admin", "guest", "billing"]


def _user(number: int, rng: random.Random) -> dict[str, Any]:
    row = {
        "id": f"u{number:03}",
        "handle": f"{rng.choice(_WORDS).lower()}_{number}",
        "joined": FIRST_SECOND - timedelta(hours=rng.randrange(20_000)),
        "roles": rng.sample(_ROLES, rng.randrange(1, 4)),
        "friends": [f"u{rng.randrange(USERS):03}" for _ in range(rng.randrange(8))],
        "profile": {"bio": " ".join(rng.choices(_WORDS, k=8)), "links": {"web": f"https://example.org/{number}"}},
        "karma": rng.randrange(5000),
    }
    if rng.random() < 0.3:
        row["blocked"] = rng.random() < 0.5
    return row


def _message(number: int, rng: random.Random) -> dict[str, Any]:
    row: dict[str, Any] = {
        "id": f"m{number * 2654435761 % (1 << 32):08x}",
        "room": f"room{rng.randrange(ROOMS):02}",
        "author": f"u{rng.randrange(USERS):03}",
        "sent": FIRST_SECOND + timedelta(seconds=number * 37, milliseconds=rng.randrange(1000)),
        "text": " ".join(rng.choices(_WORDS, k=rng.randrange(2, 25))),
        "mentions": [f"u{rng.randrange(USERS):03}" for _ in range(rng.choice([0, 0, 0, 1, 2]))],
        "reactions": {
            name: [f"u{rng.randrange(USERS):03}" for _ in range(rng.randrange(1, 4))]
            for name in rng.sample(["up", "heart", "laugh", "eyes"], rng.choice([0, 0, 1, 2]))
        },
        "likes": rng.randrange(30),
    }
    if rng.random() < 0.2:
        row["edited"] = row["sent"] + timedelta(minutes=rng.randrange(1, 90))
    if rng.random() < 0.3 and number:
        row["answers"] = f"m{rng.randrange(number) * 2654435761 % (1 << 32):08x}"
    return row


def _sensor(number: int, rng: random.Random) -> dict[str, Any]:
    return {
        "id": f"s{number:02}",
        "kind": rng.choice(["thermo", "hygro", "baro"]),
        "place": r.point(round(rng.uniform(5, 15), 5), round(rng.uniform(45, 55), 5)),
        "limits": {"low": rng.randrange(5), "high": rng.randrange(25, 35)},
    }


def _reading(number: int, rng: random.Random) -> dict[str, Any]:
    return {
        "id": number,
        "sensor": f"s{number % SENSORS:02}",
        "at": FIRST_SECOND + timedelta(minutes=number // SENSORS * 10, seconds=rng.randrange(60)),
        "value": round(rng.gauss(18, 6), 3),
        "humidity": rng.uniform(0.2, 0.9),
        "battery": rng.randrange(100),
        "wind": {"speed": round(rng.expovariate(0.2), 2), "direction": rng.randrange(360)},
        "samples": [round(rng.gauss(18, 6), 2) for _ in range(6)],
        "ok": rng.random() < 0.95,
    }


def _job(number: int, rng: random.Random) -> dict[str, Any]:
    row: dict[str, Any] = {
        "id": number,
        "queue": rng.choice(_QUEUES),
        "state": rng.choice(_STATES),
        "priority": rng.randrange(10),
        "due": FIRST_SECOND + timedelta(seconds=rng.randrange(86_400 * 7)),
        "attempts": rng.choice([0, 0, 0, 1, 2, 5]),
        "payload": {"user": f"u{rng.randrange(USERS):03}", "template": rng.choice(_WORDS), "size": rng.random()},
        "log": [{"level": rng.choice(["info", "warn", "error"]), "text": rng.choice(_WORDS)} for _ in range(3)],
    }
    if row["state"] in ("running", "done"):
        row["worker"] = {"host": f"node{rng.randrange(8)}", "pid": rng.randrange(30_000)}
    return row


def tables(messages: int) -> dict[str, list[dict[str, Any]]]:
    """The rows of each table."""
    rng = random.Random(11)
    return {
        "users": [_user(number, rng) for number in range(USERS)],
        "messages": [_message(number, rng) for number in range(messages)],
        "sensors": [_sensor(number, rng) for number in range(SENSORS)],
        "readings": [_reading(number, rng) for number in range(messages)],
        "jobs": [_job(number, rng) for number in range(messages // 2)],
        "notes": [],
    }


INDEXES: Final[dict[str, dict[str, dict[str, Any]]]] = {
    "users": {"roles": {"multi": True}, "handle": {}},
    "messages": {
        "room_sent": {"fields": ["room", "sent"]},
        "author": {},
        "mentions": {"multi": True},
    },
    "sensors": {"place": {"geo": True}},
    "readings": {"sensor_at": {"fields": ["sensor", "at"]}, "at": {}},
    "jobs": {"queue": {}, "next": {"fields": ["queue", "state", "priority"]}},
}
"""The indexes of each table; `fields` are those of a compound one."""
