"""The pool of JavaScript worker processes."""

from threading import Event

import pytest
from twisted.internet import reactor
from twisted.internet.defer import CancelledError
from twisted.internet.threads import deferToThread

from rewinddb.server.external import javascript
from rewinddb.server.external.javascript import CRASHED, JavascriptEngines


@pytest.fixture
def engines():
    engines = JavascriptEngines(reactor.callFromThread)
    yield engines
    engines.close()


def ask(engines, source, calls=None, limit_ms=5000, session=1, user="admin"):
    request = [session, source, calls, limit_ms, 100]
    return engines.submit(
        lambda worker: worker.request(request, 1 if calls is None else len(calls), limit_ms / 1000), session, user
    )


async def test_worker_is_reused(engines):
    assert await ask(engines, "x = 1") == [["value", "1"]]
    assert await ask(engines, "x + 1") == [["value", "2"]]
    assert await ask(engines, "typeof x", session=2) == [["value", '"undefined"']]
    assert len(engines._idle) == 1


async def test_calls_stop_at_the_first_failure(engines):
    source = "(function (a) { if (a > 1) throw 'too much'; return a; })"
    assert await ask(engines, source, [[0], [1], [2], [3]]) == [
        ["value", "0"],
        ["value", "1"],
        ["error", "too much"],
    ]


@pytest.mark.slow
async def test_worker_survives_a_script_timeout(engines):
    assert await ask(engines, "while (true) {}", limit_ms=30) == [["timeout"]]
    assert await ask(engines, "1") == [["value", "1"]]
    assert len(engines._idle) == 1


@pytest.mark.slow
async def test_dead_worker_is_replaced(engines):
    assert await ask(engines, "1") == [["value", "1"]]
    engines._idle[0].kill()
    assert await ask(engines, "2") == [["value", "2"]]

    def die(worker):
        worker._process.kill()
        return worker.request([1, "1", None, 1000, 100], 1, 1.0)

    assert await engines.submit(die, 1, "admin") == [CRASHED]
    assert await ask(engines, "3") == [["value", "3"]]


@pytest.mark.slow
async def test_cancellation_kills_the_script(engines):
    running = ask(engines, "while (true) {}", limit_ms=3_600_000)
    assert await ask(engines, "1", session=2) == [["value", "1"]]  # the first script is running by now
    running.cancel()
    with pytest.raises(CancelledError):
        await running
    assert await ask(engines, "2") == [["value", "2"]]


async def test_cancellation_during_worker_startup(engines, monkeypatch):
    starting, go = Event(), Event()

    class SlowWorker(javascript.JavascriptWorker):
        def __init__(self):
            super().__init__()
            starting.set()
            go.wait()

    monkeypatch.setattr(javascript, "JavascriptWorker", SlowWorker)
    running = ask(engines, "while (true) {}", limit_ms=3_600_000)
    starting.wait()
    running.cancel()
    with pytest.raises(CancelledError):
        await running
    go.set()
    await deferToThread(engines._threads._threads.shutdown, wait=True)  # returns once the worker has exited


@pytest.mark.slow
async def test_one_user_cannot_occupy_all_workers(engines):
    greedy = [ask(engines, "while (true) {}", limit_ms=3_600_000, session=at, user="greedy") for at in range(20)]
    for user in ("other", "admin"):
        assert await ask(engines, "1", session=100, user=user) == [["value", "1"]]
    for running in greedy:
        running.cancel()
        with pytest.raises(CancelledError):
            await running
    assert await ask(engines, "2", user="greedy") == [["value", "2"]]


async def test_scripts_have_no_host_access(engines):
    for name in ("std", "os", "require", "process", "fetch", "setTimeout", "WebAssembly"):
        assert await ask(engines, f"typeof {name}") == [["value", '"undefined"']]
    answer = await ask(engines, "import('os').then((it) => { leak = it; }); 1")
    assert answer[0][0] in ("value", "error")
    assert await ask(engines, "typeof leak") == [["value", '"undefined"']]
