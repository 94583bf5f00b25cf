"""A chat application on three members: steady writes and reconnections, and then the loss of a follower.

The clusters run one after the other, under the same load. CPU time and memory are those of all their processes.
"""

import asyncio
import gc
import math
import resource
import statistics
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import click
import psutil
import uvloop
from rethinkdb import r

from benchmarks import app_user
from benchmarks.scale.chat_users import MESSAGES, PROFILES, SUBSCRIBE_S, TABLES, Chat, holds_within, repeat
from benchmarks.scale.cluster import TABLE, running_cluster
from benchmarks.scale.serving import RETHINKDB, REWINDDB, Endpoint, products
from benchmarks.tables import print_columns, print_row

MISSED_AFTER_S: Final = 60


class Load(NamedTuple):
    seconds: float
    writes: float
    reconnections: float


def _create_tables(conn: Any, product: str, users: int) -> None:
    for name in TABLES:
        r.table_create(name).run(conn)
        if product == RETHINKDB:
            r.table(name).config().update({"shards": TABLE.config()["shards"].run(conn)}).run(conn)
            r.table(name).wait(wait_for="all_replicas_ready").run(conn)
    MESSAGES.index_create("room").run(conn)
    MESSAGES.index_wait().run(conn)
    PROFILES.insert(r.range(users).map(lambda number: {"id": number, "write": 0})).run(conn)


def _leadership(conn: Any, product: str) -> Any:
    """Returns a value that an election changes. For RethinkDB, only a new primary replica counts."""
    if product == RETHINKDB:
        return [r.table(name).status()["shards"]["primary_replicas"].run(conn) for name in TABLES]
    [heartbeat] = PROFILES.changes(heartbeat=1).limit(1).run(conn)
    return heartbeat["position"].rpartition("s")[2]  # the stretch


def _memory_mb(members: Sequence[Endpoint]) -> float:
    """Shared pages count once."""
    total = 0
    for server in (psutil.Process(member.pid) for member in members):
        for process in (server, *server.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                total += process.memory_full_info().pss
    return total / 1e6


async def _steady_load(chat: Chat, members: Sequence[Endpoint], load: Load) -> dict[str, float]:
    figures, before_s = {}, sum(member.cpu_s() for member in members)
    actions = asyncio.gather(repeat(chat.write, load.writes), repeat(chat.reconnect_one, load.reconnections))
    for moment in ("after a third", "after two thirds", "at the end"):
        await asyncio.sleep(load.seconds / 3)
        figures[f"memory {moment}, MB"] = await asyncio.to_thread(_memory_mb, members)
    actions.cancel()
    with suppress(asyncio.CancelledError):
        await actions
    await holds_within(MISSED_AFTER_S, lambda: not chat.owed)
    delays_s = statistics.quantiles(chat.delays_s, n=100, method="inclusive")
    return {
        "CPU time under load, s": sum(member.cpu_s() for member in members) - before_s,
        "median delivery, ms": delays_s[49] * 1000,
        "p99 of delivery, ms": delays_s[98] * 1000,
        **figures,
    }


async def _kill_follower(chat: Chat, follower: Endpoint, load: Load) -> float:
    """Returns the seconds until its users are subscribed again. The others keep writing."""
    await chat.wait_until_subscribed(len(chat.users))
    start_s = time.monotonic()
    psutil.Process(follower.pid).kill()
    chat.abandon(follower.port)
    writing = asyncio.create_task(repeat(chat.write, load.writes))
    has_recovered = await holds_within(SUBSCRIBE_S, lambda: chat.subscribed == len(chat.users))
    writing.cancel()
    return time.monotonic() - start_s if has_recovered else math.inf


async def _measure(product: str, members: Sequence[Endpoint], users: int, load: Load) -> dict[str, float]:
    with app_user.connect(members[0].port) as conn:
        _create_tables(conn, product, users)
        leadership, chat = _leadership(conn, product), Chat([member.port for member in members], users)
        figures = {"memory without users, MB": _memory_mb(members)}
        before_s = sum(member.cpu_s() for member in members)
        await chat.join()
        figures["CPU time to subscribe all, s"] = sum(member.cpu_s() for member in members) - before_s
        figures |= await _steady_load(chat, members, load)
        figures["subscribed again after a kill, s"] = await _kill_follower(chat, members[-1], load)
        await holds_within(MISSED_AFTER_S, lambda: not chat.owed)
        has_elected = _leadership(conn, product) != leadership
        return figures | {"missed changes": chat.owed, "errors": chat.errors, "runs with an election": has_elected}


@click.command()
@click.option("--users", "counts", multiple=True, default=(1000, 10_000), help="Connections. Repeatable.")
@click.option("--seconds", default=600.0, help="The duration of the steady load.")
@click.option("--writes", default=20.0, help="Hard writes per second.")
@click.option("--reconnections", default=10.0, help="Per second.")
def chat(counts: Sequence[int], seconds: float, writes: float, reconnections: float) -> None:
    """Measures a chat application with three changefeeds per user on a cluster of three."""
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    gc.disable()  # its pauses would count as the servers' delay
    names, load = products(), Load(seconds, writes, reconnections)
    columns = [f"a run of {seconds:g} s"]
    rows: dict[str, list[str | float]] = {}
    for users in counts:
        results = {}
        for name in names:
            click.echo(f"Measuring {name} with {users:,} users.", err=True)
            with tempfile.TemporaryDirectory() as directory, running_cluster(name, Path(directory)) as members:
                results[name] = uvloop.run(_measure(name, members, users, load))
            gc.collect()
        columns += [f"{users:,} users: {names[0]}", *names[1:], "ratio"]
        for label, ours in results[REWINDDB].items():
            theirs = results.get(RETHINKDB, {}).get(label)
            ratio = f"{theirs / ours:.2f}" if ours and theirs else ""
            rows.setdefault(label, []).extend([*(results[name][label] for name in names), ratio])
    print_columns(*columns)
    for label, cells in rows.items():
        print_row(label, *cells)
