"""Sends random queries to both servers and prints the responses that differ."""

import argparse
import random
import sys
from collections.abc import Iterable
from functools import partial
from typing import Any

import orjson
from rethinkdb import r

from integration.reql.beside_rethinkdb import administration
from integration.reql.beside_rethinkdb.compare import (
    RESET_QUERY,
    STATE,
    Endpoint,
    contents,
    prepare,
    query_of,
    responses_match,
    text_of,
    writes_of,
)
from integration.reql.beside_rethinkdb.feeds import Program, difference
from integration.reql.one_state.history import History
from integration.reql.one_state.queries import Query


def differs_in_feeds(ports: tuple[int, int], seed: int) -> bool:
    """Whether any of a seed's feeds differs between the servers. Prints the difference."""
    program = Program(seed)
    found = difference(program, ports)
    if found is None:
        return False
    number, outputs = found
    changes = "; ".join(map(text_of, program.writes))
    sys.stdout.write(f"seed {seed}: {text_of(program.feeds[number])}, after {changes}\n")
    show(outputs)
    return True


def compare_beside_a_writer(ports: tuple[int, int], seeds: range) -> int:
    """Prints the queries that saw no committed state. Returns the number of those that count as differences.

    RethinkDB promises no single state, so its answer counts only if it is also wrong without the writer.
    """
    differences = 0
    for name, port in zip(("RethinkDB", "RewindDB"), ports, strict=True):
        queries = {seed: Query(random.Random(seed), is_portable=True) for seed in seeds}
        with r.connect(port=port) as conn:
            history = History(conn, seeds[0], is_atomic=False)
            with history.writing(partial(r.connect, port=port)):
                mixed = [seed for seed in seeds if not history.check(queries[seed], conn)[0]]
            wrong = [seed for seed in seeds if not history.check(queries[seed], conn)[0]]
        sys.stdout.write(f"{name}: {len(mixed)} answers mixed states beside a writer, {len(wrong)} differ without it\n")
        for seed in wrong if name == "RethinkDB" else sorted({*mixed, *wrong}):
            differences += 1
            sys.stdout.write(f"  seed {seed}: {str(queries[seed])[:1500]}\n")
    return differences


def show(sides: Iterable[Any]) -> None:
    """Prints both servers' output."""
    for name, output in zip(("RethinkDB", "RewindDB"), sides, strict=True):
        sys.stdout.write(f"  {name:9} {orjson.dumps(output).decode()[:1500]}\n")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m integration.reql.beside_rethinkdb", description=__doc__)
    parser.add_argument("--rethinkdb", type=int, required=True, metavar="PORT")
    parser.add_argument("--rewinddb", type=int, required=True, metavar="PORT")
    parser.add_argument("--queries", type=int, default=1000)
    kind = parser.add_mutually_exclusive_group()
    kind.add_argument("--writes", action="store_true", help="compare a few writes per seed, and the resulting table")
    kind.add_argument(
        "--administration",
        action="store_true",
        help="compare changes to tables, users and so on; needs empty servers, and drops their contents",
    )
    kind.add_argument("--feeds", action="store_true", help="compare a few changefeeds per seed under a few writes")
    kind.add_argument(
        "--writer", action="store_true", help="check each answer against the states of a concurrent writer"
    )
    parser.add_argument("--seed", type=int, default=1, help="the first seed; later queries use consecutive ones")
    options = parser.parse_args()
    ports = options.rethinkdb, options.rewinddb
    for port in ports:
        if options.administration and (found := administration.conflicting_objects(*contents(port))):
            parser.error(
                f"--administration drops all databases and users, and the server on port {port} has "
                f"{', '.join(found)}. Use servers with empty data directories."
            )
    for port in ports:
        prepare(port)
    seeds = range(options.seed, options.seed + options.queries)
    differences = sum(map(partial(differs_in_feeds, ports), seeds)) if options.feeds else 0
    differences += compare_beside_a_writer(ports, seeds) if options.writer else 0
    sides = [Endpoint(port) for port in ports]
    for seed in () if options.feeds or options.writer else seeds:
        sent = []
        if options.administration:
            queries = [*administration.RESET_QUERIES, *administration.Administration(seed).program()]
        else:
            queries = writes_of(seed) if options.writes else [query_of(seed)]
        for query in queries:
            sent.append(query)
            answers = [side.anonymize(side.answer(query)) for side in sides]
            if not responses_match(*answers):
                differences += 1
                shown = [
                    text_of(query) for query in sent if query not in (RESET_QUERY, STATE, *administration.RESET_QUERIES)
                ]
                sys.stdout.write(f"seed {seed}: {'; '.join(shown)}\n")
                show(answers)
                break
    sys.stdout.write(f"{options.queries} seeds, {differences} answered differently\n")
    return min(differences, 1)


if __name__ == "__main__":
    sys.exit(main())
