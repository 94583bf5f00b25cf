"""Runs other programs, such as Prometheus, beside a test's servers."""

import subprocess
import urllib.request
from contextlib import contextmanager

from integration import DEADLINE_S
from integration.kit.clusters import free_port
from integration.kit.waiting import wait_until

DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def http_get(url):
    with DIRECT.open(url, timeout=DEADLINE_S) as answer:
        return answer.read()


@contextmanager
def running(*command, is_ready):
    """Runs a daemon for the duration of the block, which begins once `is_ready()` is true."""
    with subprocess.Popen(command) as process:
        try:
            wait_until(lambda: process.poll() is not None or is_ready(), f"the start of {command[0]}")
            assert process.poll() is None
            yield
        finally:
            process.kill()


@contextmanager
def monitoring_server(program, *flags):
    """Runs Prometheus or Alertmanager on 127.0.0.1, and yields its URL."""
    address = f"127.0.0.1:{free_port()}"
    url = f"http://{address}"
    with running(program, f"--web.listen-address={address}", *flags, is_ready=lambda: http_get(f"{url}/-/ready")):
        yield url
