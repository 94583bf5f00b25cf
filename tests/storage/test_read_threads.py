"""The thread pool of prefetches."""

import threading
from queue import SimpleQueue

import pytest

from rewinddb.storage.read_threads import MIN_RESUMED, ReadThreads


def results_of(threads, jobs):
    calls, results = SimpleQueue(), []
    for job in jobs:
        threads.submit(job, calls.put, results.append)
    while len(results) < len(jobs):
        calls.get(timeout=60)()
    threads.close()
    return sorted(results)


def test_jobs_run_together_up_to_the_limit():
    barrier = threading.Barrier(4, timeout=60)

    def job():
        barrier.wait()
        return threading.get_ident()

    assert len(set(results_of(ReadThreads(4), [job] * 12))) == 4


def test_jobs_run_although_no_thread_can_be_started(monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    assert results_of(ReadThreads(4), [lambda: 1, lambda: 2]) == [1, 2]


def test_queries_resume_in_order_and_a_few_per_loop_iteration():
    threads, calls, resumed = ReadThreads(1), SimpleQueue(), []
    continuations = [lambda number=number: resumed.append(number) for number in range(3 * MIN_RESUMED)]
    threads.submit(lambda: None, calls.put, lambda _: list(map(threads.resume, continuations)))
    for iteration in (1, 2, 3):
        calls.get(timeout=60)()
        assert resumed == list(range(iteration * MIN_RESUMED))
    threads.close()
    assert calls.empty()


def test_callback_that_raises_does_not_strand_the_other_results():
    threads, calls, results = ReadThreads(1), SimpleQueue(), []
    threads.submit(lambda: 0, calls.put, lambda divisor: 1 / divisor)
    threads.submit(lambda: 2, calls.put, results.append)
    threads.close()  # both results are waiting now
    with pytest.raises(ZeroDivisionError):
        calls.get_nowait()()
    calls.get_nowait()()
    assert results == [2]
