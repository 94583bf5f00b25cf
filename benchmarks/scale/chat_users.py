"""The users of a chat application, on one event loop. Each has a connection and three changefeeds.

A write is owed to each user who is subscribed when it is sent, unless the benchmark kills that user's member.
"""

import asyncio
import itertools
import random
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

import click
import orjson
from rethinkdb import r

from benchmarks.app_user import Login
from benchmarks.closed_loop import encode
from integration.kit.raw_driver import CONTINUE, HEADER

TABLES: Final = ("messages", "directs", "profiles")
MESSAGES, DIRECTS, PROFILES = map(r.table, TABLES)
ROOM_USERS: Final = 10
FEEDS: Final = 3  # their tokens precede those of writes
SUCCESS_ATOM, SUCCESS_PARTIAL = 1, 3
TEXT: Final = "See you at the station at eight. " * 4
RETRY_S: Final = 0.5  # at most, after a failed attempt to connect
SUBSCRIBE_S: Final = 180
JOINING_AT_ONCE: Final = 100


def _frame(token: int, body: bytes) -> bytes:
    return HEADER.pack(token, len(body)) + body


class User:
    """`owed` has the time at which each write was sent that this user has yet to see."""

    def __init__(self, chat: Chat, number: int) -> None:
        self.number, self.room = number, number // ROOM_USERS
        self.port = chat.ports[number % len(chat.ports)]
        self.owed: dict[int, float] = {}
        self.is_subscribed = False
        self.writer: Any = None
        self._chat = chat
        selections = (
            MESSAGES.get_all(self.room, index="room"),
            DIRECTS.filter(lambda row: (row["to"] == number) | (row["from"] == number)),
            PROFILES.get(number),
        )
        self._feeds = b"".join(_frame(token, encode(one.changes())) for token, one in enumerate(selections))

    async def stay_connected(self) -> None:
        chat = self._chat
        while True:
            is_open = False
            with suppress(OSError, asyncio.IncompleteReadError):
                reader, self.writer = await asyncio.open_connection("127.0.0.1", self.port)
                try:
                    await self._log_in(reader)
                    is_open = True
                    await self._follow(reader)
                finally:
                    chat.errors += self.is_subscribed
                    self.leave()
            self.port = chat.rng.choice(chat.ports)
            if not is_open:
                await asyncio.sleep(chat.rng.random() * RETRY_S)

    def leave(self) -> None:
        """Closes the connection, upon which the user connects to any member."""
        self._chat.subscribed -= self.is_subscribed
        self.is_subscribed = False
        self.writer.close()

    async def _log_in(self, reader: asyncio.StreamReader) -> None:
        login = Login()
        self.writer.write(login.greeting())
        for step in range(3):
            message = await reader.readuntil(b"\0")
            if not message.startswith(b"{") or not (answer := orjson.loads(message[:-1]))["success"]:
                raise ConnectionRefusedError(message)
            if step == 1:
                self._send(login.proof(answer["authentication"]))

    async def _follow(self, reader: asyncio.StreamReader) -> None:
        chat, opening = self._chat, set(range(FEEDS))
        self._send(self._feeds)
        while True:
            token, size = HEADER.unpack(await reader.readexactly(HEADER.size))
            response = orjson.loads(await reader.readexactly(size))
            if token >= FEEDS:
                chat.errors += response["t"] != SUCCESS_ATOM or response["r"][0]["errors"]
                continue
            if response["t"] != SUCCESS_PARTIAL:
                return
            self._send(_frame(token, CONTINUE))
            for change in response["r"]:
                if (sent_s := self.owed.pop(change["new_val"]["write"], None)) is not None:
                    chat.delays_s.append(time.monotonic() - sent_s)
            if opening:
                opening.discard(token)
                self.is_subscribed = not opening
                chat.subscribed += self.is_subscribed

    def _send(self, data: bytes) -> None:
        if self.writer.is_closing():
            raise ConnectionResetError
        self.writer.write(data)


class Chat:
    """All users. `errors` counts failed writes, and subscriptions that a server ended."""

    def __init__(self, ports: Sequence[int], users: int) -> None:
        self.ports = list(ports)
        self.rng = random.Random(0)
        self.subscribed = self.errors = 0
        self.delays_s: list[float] = []
        self.users = [User(self, number) for number in range(users)]
        self._writes = itertools.count(FEEDS)
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def owed(self) -> int:
        return sum(len(user.owed) for user in self.users)

    async def join(self) -> None:
        for user in self.users:
            self._tasks.append(asyncio.create_task(user.stay_connected()))
            await self.wait_until_subscribed(len(self._tasks) - JOINING_AT_ONCE)
        await self.wait_until_subscribed(len(self.users))

    async def wait_until_subscribed(self, count: int) -> None:
        if not await holds_within(SUBSCRIBE_S, lambda: self.subscribed >= count):
            raise click.ClickException(f"Only {self.subscribed} of {count} users could subscribe.")

    def write(self) -> None:
        """Half of the writes are messages to a room. The others are direct messages and updates of a profile."""
        author, partner = self.rng.choices(self.users, k=2)
        if not author.is_subscribed or author.writer.is_closing():
            return
        number = next(self._writes)
        row = {"write": number, "from": author.number, "text": TEXT}
        if number % 2:
            query = MESSAGES.insert(row | {"room": author.room})
            recipients = self.users[author.room * ROOM_USERS : (author.room + 1) * ROOM_USERS]
        elif number % 4:
            query, recipients = DIRECTS.insert(row | {"to": partner.number}), [author, partner]
        else:
            query, recipients = PROFILES.get(author.number).update({"write": number}), [author]
        frame, sent_s = _frame(number, encode(query)), time.monotonic()
        author.writer.write(frame)
        for user in recipients:
            if user.is_subscribed:
                user.owed[number] = sent_s

    def reconnect_one(self) -> None:
        user = self.rng.choice(self.users)
        if user.is_subscribed and not user.owed:
            user.leave()

    def abandon(self, port: int) -> None:
        """Moves all users of a killed member to the others at once."""
        self.ports.remove(port)
        for user in self.users:
            if user.port == port:
                user.leave()


async def holds_within(seconds: float, condition: Callable[[], bool]) -> bool:
    until_s = time.monotonic() + seconds
    while not condition() and time.monotonic() < until_s:
        await asyncio.sleep(0.01)
    return condition()


async def repeat(action: Callable[[], None], per_second: float) -> None:
    """Keeps the rate however slow the servers are."""
    for due_s in itertools.count(time.monotonic(), 1 / per_second):
        await asyncio.sleep(due_s - time.monotonic())
        action()
