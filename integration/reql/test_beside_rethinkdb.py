"""Tests the differential fuzzer without a RethinkDB: its queries are useful, and this server handles all of them."""

import subprocess
import sys

import pytest
from rethinkdb import r

from integration import ROOT
from integration.reql.beside_rethinkdb.administration import RESET_QUERIES, Administration
from integration.reql.beside_rethinkdb.compare import (
    INTERNAL_ERROR,
    Endpoint,
    prepare,
    query_of,
    responses_match,
    text_of,
    writes_of,
)
from integration.reql.beside_rethinkdb.feeds import Program, difference
from integration.reql.beside_rethinkdb.queries import WRITTEN, term

QUERIES = 2000
WRITERS = 150
FEEDS = 40
ADMINISTRATORS = 40
WRITTEN_FEED = term("CHANGES", WRITTEN)


def test_random_queries_are_repeatable(server):
    prepare(server.port)
    side, errors, internal = Endpoint(server.port), 0, []
    for seed in range(QUERIES):
        query = query_of(seed)
        response = side.answer(query)
        errors += "e" in response
        if "lost" in response or response.get("e") == INTERNAL_ERROR:
            internal.append((text_of(query), response))
        assert responses_match(response, side.answer(query)), text_of(query)
    assert internal == []
    assert QUERIES / 10 < errors < QUERIES / 2  # a mix of valid and invalid queries


def test_random_writes_are_repeatable(server):
    prepare(server.port)
    side, done, errors = Endpoint(server.port), 0, 0
    for seed in range(WRITERS):
        queries = writes_of(seed)
        first, again = ([side.answer(query) for query in queries] for _ in range(2))
        for query, response, other in zip(
            queries[1:], first[1:], again[1:], strict=True
        ):  # the reset deletes different rows
            assert "lost" not in response, text_of(query)
            assert response.get("e") != INTERNAL_ERROR, (text_of(query), response)
            assert responses_match(response, other), text_of(query)
        outcomes = [errors_of(response) for response in first[1::2]]
        done += outcomes.count(0)
        errors += sum(outcome > 0 for outcome in outcomes)
    assert done > WRITERS
    assert errors > WRITERS / 4


def test_random_feeds_agree_on_two_servers(start, tmp_path):
    """The feeds are deterministic, so two servers can be compared."""
    ports = tuple(start(data_dir=tmp_path / name).port for name in ("one", "other"))
    for port in ports:
        prepare(port)
    for seed in range(FEEDS):
        program = Program(seed)
        assert difference(program, ports) is None, list(map(text_of, program.feeds))


def test_differing_feeds_are_detected(start, tmp_path):
    ports = tuple(start(data_dir=tmp_path / name).port for name in ("one", "other"))
    for port in ports:
        prepare(port)
    program = Program(1)
    program.feeds = [WRITTEN_FEED]
    program.writes = [term("INSERT", WRITTEN, {"id": "made", "at": term("RANDOM")})]
    number, differences = difference(program, ports)
    assert number == 0
    assert len(differences) == 2
    assert differences[0] != differences[1]


def test_random_administration_agrees_on_two_servers(start, tmp_path):
    sides = [Endpoint(start(data_dir=tmp_path / name).port) for name in ("one", "other")]
    errors = 0
    for seed in range(ADMINISTRATORS):
        for query in (*RESET_QUERIES, *Administration(seed).program()):
            one, other = (side.anonymize(side.answer(query)) for side in sides)
            assert "lost" not in one, text_of(query)
            assert one.get("e") != INTERNAL_ERROR, (text_of(query), one)
            assert responses_match(one, other), (text_of(query), one, other)
            errors += "e" in one
    assert ADMINISTRATORS < errors < 8 * ADMINISTRATORS


@pytest.mark.not_deployed("the program that it runs takes no certificate")
def test_administration_requires_empty_servers(server, conn):
    """It drops every database and every user."""
    ports = ["--rethinkdb", str(server.port), "--rewinddb", str(server.port), "--queries", "1", "--administration"]
    command = [sys.executable, "-m", "integration.reql.beside_rethinkdb", *ports]
    r.db("test").table_create("orders").run(conn)
    result = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, check=False)
    assert result.returncode == 2
    assert f"the server on port {server.port} has test. Use servers with empty data directories" in result.stderr
    assert r.db("test").table_list().run(conn) == ["orders"]
    r.db("test").table_drop("orders").run(conn)
    assert "1 seeds" in subprocess.run(command, capture_output=True, text=True, cwd=ROOT, check=False).stdout


@pytest.mark.not_deployed("the program that it runs takes no certificate")
def test_comparison_beside_a_writer(start):
    port = str(start().port)
    flags = ["--rethinkdb", port, "--rewinddb", port, "--queries", "10", "--writer"]
    command = [sys.executable, "-m", "integration.reql.beside_rethinkdb", *flags]
    output = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, check=True).stdout
    assert "RewindDB: 0 answers mixed states beside a writer, 0 differ without it" in output


def errors_of(response):
    """Counts a write's failed rows: 1 if the whole query failed, 0 if the result has no counters."""
    if "e" in response:
        return 1
    result = response["r"][0] if response["r"] else {}
    return result.get("errors", 0) if isinstance(result, dict) else 0


def test_queries_depend_only_on_the_seed():
    assert [query_of(seed) for seed in range(50)] == [query_of(seed) for seed in range(50)]
    assert [writes_of(seed) for seed in range(50)] == [writes_of(seed) for seed in range(50)]


def test_response_comparison():
    value = {"t": 1, "r": [{"id": 1}]}
    error = {"t": 18, "e": 3_000_000, "r": ['No attribute `x` in object:\n{\n\t"id":\t1\n}'], "b": [0]}
    assert responses_match(value, {"t": 1, "r": [{"id": 1}]})
    assert not responses_match(value, {"t": 1, "r": [{"id": 2}]})
    assert not responses_match(value, {"t": 2, "r": [{"id": 1}]})
    assert responses_match(error, {**error, "r": ['No attribute `x` in object:\n{\n\t"id":\t7\n}']})
    assert not responses_match(error, {**error, "b": []})
    assert not responses_match(error, {**error, "r": ["No attribute `y` in object:\n{}"]})
    assert not responses_match(value, {"lost": "EOFError()"})
