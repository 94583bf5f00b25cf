"""The shared state of one run: its threads, the actions that have succeeded, and the violations."""

import random
import threading
import time
import traceback
from collections import Counter
from contextlib import contextmanager, suppress

from rethinkdb import errors

from integration.kit.waiting import WaitTimeout, wait_until


class Violation(AssertionError):
    """An invariant does not hold."""


class Unavailable(Exception):
    """A step failed in a way that a fault can explain."""


class Stopped(Exception):
    """The run has failed elsewhere."""


def require(condition, invariant, details=""):
    if not condition:
        raise Violation(f"{invariant}: {details}" if details != "" else invariant)


def is_unavailable(error):
    """Whether a fault or a concurrent drop can explain an error."""
    if isinstance(error, errors.ReqlAuthError | errors.ReqlTimeoutError):
        return False
    if isinstance(error, Unavailable | errors.ReqlAvailabilityError | errors.ReqlDriverError | OSError):
        return True
    return type(error) is errors.ReqlRuntimeError and error.message == "Connection is closed."  # of a cursor


class History:
    def __init__(self, seed, patience_s, keeps_going=False):
        self.seed = seed
        self.patience_s = patience_s
        self.violations = []
        self.succeeded = Counter()
        self.unavailable = Counter()
        self.last_errors = {}
        self.events = []
        self.is_ending = threading.Event()
        self.has_failed = threading.Event()
        self._keeps_going = keeps_going
        self._required = set()
        self._doing = {}
        self._threads = []
        self._start_s = self._last_event_s = time.monotonic()
        self._faults_healed = 0
        self._has_faults_left = True
        self._rest = threading.Lock()
        self._changed = threading.Condition()

    def rng(self, name):
        return random.Random(f"{self.seed} {name}")

    def seconds_since_event(self):
        return time.monotonic() - self._last_event_s

    def note(self, text):
        self._last_event_s = time.monotonic()
        self.events.append(f"{time.monotonic() - self._start_s:6.1f} s  {text}")

    def fail(self, text):
        if self.has_failed.is_set():
            return  # a consequence of the first failure, or of stopping the servers
        self.note(f"VIOLATION {text.splitlines()[0]}")
        self.violations.append(text)
        if not self._keeps_going:
            self.stop()

    def stop(self):
        self.has_failed.set()
        self.is_ending.set()
        self.end_faults()

    # -- coverage

    @property
    def are_faults_over(self):
        return not self._has_faults_left

    def expect(self, *names):
        self._required.update(names)

    def count(self, *names):
        with self._changed:
            self.succeeded.update(names)

    def missing(self):
        return sorted(name for name in self._required if not self.succeeded[name])

    # -- threads

    def attempt(self, name, step):
        """Runs a step, and returns whether it succeeded. An error that no fault explains is a violation."""
        self._doing[threading.current_thread()] = name
        try:
            step()
        except Stopped:
            return False
        except Exception as error:
            if is_unavailable(error):
                self.unavailable[name] += 1
                self.last_errors[name] = str(getattr(error, "message", error))[:300]
            else:
                where = f"{name} ({threading.current_thread().name})"
                self.fail(
                    f"{error} [{where}]" if isinstance(error, Violation) else f"{where}: {traceback.format_exc()}"
                )
            return False
        return True

    def repeat(self, name, step):
        """Starts a thread that calls `step` until the run ends. It returns the seconds until the next call."""

        def run():
            while not self.is_ending.wait(step()):
                with self._rest:
                    pass

        self._threads.append(threading.Thread(target=run, name=name, daemon=True))
        self._threads[-1].start()

    @contextmanager
    def resting(self):
        """No thread begins an action during the block, which saves CPU time. Only for the time between faults."""
        with self._rest:
            yield

    def join(self):
        """Ends the threads. One that does not end is waiting for a response that will never come."""
        self.is_ending.set()
        until_s = time.monotonic() + self.patience_s
        for thread in self._threads:
            while thread.is_alive() and time.monotonic() < until_s and not self.has_failed.is_set():
                thread.join(0.2)
        waiting = [f"{self._doing.get(thread)} ({thread.name})" for thread in self._threads if thread.is_alive()]
        require(not waiting, "no request waits forever", ", ".join(waiting))

    # -- waiting

    def sleep(self, seconds):
        if self.has_failed.wait(seconds):
            raise Stopped

    def until(self, condition, what, pause_s=0.1):
        """Polls until `condition()` is true despite unavailability, and returns its value."""

        def attempt():
            self.sleep(0)  # raises once the run has failed
            try:
                return condition()
            except Exception as error:
                if is_unavailable(error):
                    raise Unavailable(repr(error)) from error
                raise

        try:
            return wait_until(attempt, what, self.patience_s, pause_s=pause_s, tolerate=Unavailable)
        except WaitTimeout as timeout:
            raise Violation(str(timeout)) from None

    def wait_for_next_fault(self):
        """Returns once another fault has been healed, or none is left."""
        with self._changed:
            before = self._faults_healed
            self._changed.wait_for(lambda: self._faults_healed > before or not self._has_faults_left)

    def until_next_fault(self, pause_s):
        """Yields at once, and then at an interval until another fault has been healed or none is left."""
        before = self._faults_healed
        yield
        while self._faults_healed == before and self._has_faults_left:
            self.sleep(pause_s)
            yield

    def fault_healed(self):
        with self._changed:
            self._faults_healed += 1
            self._changed.notify_all()

    def end_faults(self):
        with self._changed:
            self._has_faults_left = False
            self._changed.notify_all()


class Actor:
    """A thread's connections and choices. `home` is the server that it uses, or None for any."""

    def __init__(self, history, cluster, name, home=None):
        self.history = history
        self.cluster = cluster
        self.name = name
        self._home = home
        self.rng = history.rng(name)
        self.avoided = None  # a server that `write` does not use
        self._connections = {}
        self._serial = 0
        self._todo = []

    @property
    def home(self):
        server = self._home
        while server is not None and server.successor is not None:
            server = server.successor
        return server

    def new_name(self, prefix):
        self._serial += 1
        return f"{prefix}_{self.name}_{self._serial}"

    def connection(self, server=None):
        """The cached connection to a server."""
        server = server or self.home or self.rng.choice(self.cluster.members)
        if server not in self._connections or not self._connections[server].is_open():
            self._connections[server] = server.connect()
        return self._connections[server]

    def run(self, query, **options):
        return query.run(self.connection(), **options)

    def write(self, query, **options):
        """Runs a write on any server that is up. Raises Unavailable if it reports errors."""
        server = self.rng.choice(
            [server for server in self.cluster.members if server.is_up and server is not self.avoided]
        )
        result = query.run(self.connection(server), **options)
        if result.get("errors"):
            raise Unavailable(result["first_error"])
        return result

    def is_caught_up(self, server):
        """Whether a server has applied what the leader had applied before this call."""
        leader = self.cluster.wait_until_healthy()
        target, applied = (one.own_row()["log"]["applied"].run(self.connection(one)) for one in (leader, server))
        return applied >= target

    def close(self):
        """Drops the connections without stopping their streams."""
        while self._connections:
            disconnect(self._connections.popitem()[1])

    def start(self, actions, pause_s):
        """Runs the actions over and over in a thread, each time in a new order. All of them have to succeed once."""
        for action in actions:
            self.history.expect(*self._labels(action, ("plain", "TLS")))
        self.history.repeat(self.name, lambda: self._step(actions, pause_s))
        return self

    def _step(self, actions, pause_s):
        """After the faults, a thread mostly repeats the actions that have not succeeded yet, and otherwise idles."""
        history, modes = self.history, self._modes()
        missing = set(history.missing()) if history.are_faults_over else set()
        urgent = [action for action in actions if not missing.isdisjoint(self._labels(action, modes))]
        if not self._todo:
            self._todo = self.rng.sample(actions, len(actions))
        action = self.rng.choice(urgent) if urgent and self.rng.random() < 0.7 else self._todo.pop()
        if history.attempt(action.__name__, lambda: action(self)):
            history.count(*self._labels(action, modes))
        else:
            pause_s += 0.2
        return pause_s if not history.are_faults_over else 0.1 if urgent else 2.0

    def _modes(self):
        return ("TLS" if self.home is not None and self.home.is_tls else "plain",)

    def _labels(self, action, modes):
        name = action.__name__
        return [name] if self.home is None else [name, *(f"{name} on {where}" for where in (self._home.name, *modes))]


def disconnect(connection):
    with suppress(errors.ReqlDriverError, OSError):  # the server may have closed it
        connection.close(noreply_wait=False)


@contextmanager
def dropping(connection):
    """Disconnects at the end without stopping the streams, which the server then has to do."""
    try:
        yield connection
    finally:
        disconnect(connection)
