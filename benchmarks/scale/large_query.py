"""The delay that a query of very many terms causes."""

import random
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Final

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode, run
from benchmarks.scale.serving import REWINDDB, Endpoint, running
from rewinddb.reql.compilation.compiler import MAX_TERMS

CACHE_MB: Final = 512
FREEING_S: Final = 3.0  # the query's tree is freed after its response


def _longest_delay_ms(server: Endpoint, terms: int) -> float:
    """The longest that `r.expr(1)` takes while another client's query of about this many terms runs."""
    sums = b"[2,[%b]]" % b",".join(b"[24,[%d,1]]" % random.randrange(100) for _ in range(100))
    body = encode(r.expr([7]).count()).replace(b"7", b",".join([sums] * (terms // 301)))
    longest_s = 0.0
    with app_user.connect(server.port) as conn, ProcessPoolExecutor(1) as pool:
        query = pool.submit(run, *server, [body], 1, 0, count=1)
        running_at_s = time.perf_counter()
        while (began_s := time.perf_counter()) < running_at_s + FREEING_S:
            r.expr(1).run(conn)
            longest_s = max(longest_s, time.perf_counter() - began_s)
            if not query.done():
                running_at_s = time.perf_counter()
            time.sleep(0.005)
        query.result()
    return longest_s * 1000


@click.command()
@click.option("--terms", default=MAX_TERMS - 1000, help="The size of the query.")
def large_query(terms: int) -> None:
    """Measures the delay beside a query near the limit of terms."""
    with tempfile.TemporaryDirectory() as scratch, running(REWINDDB, Path(scratch, "data"), CACHE_MB) as server:
        delay_ms = _longest_delay_ms(server, terms)
    click.echo(f"A query of {terms:,} terms delays another client by at most {delay_ms:.0f} ms.")
