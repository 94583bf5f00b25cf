"""Reads all that a changefeed has available."""

from typing import Any

from tests.reql.feeds.kit import CONTINUE, Driver, Server


def open_and_drain(server: Server, query: Any, driver: Driver | None = None) -> tuple[Driver, list[Any]]:
    """Opens a feed and returns its driver, waiting for changes, and its initial elements."""
    driver = server.connect() if driver is None else driver
    elements = driver.open_feed(1, query)
    driver.send(1, CONTINUE)
    while more := driver.read_elements():
        elements += more
        driver.send(1, CONTINUE)
    return driver, elements


def write_and_drain(server: Server, driver: Driver, *queries: Any) -> list[Any]:
    """Runs all writes before waking the reader, and returns the elements that it receives."""
    for query in queries:
        server.world.run(query)
    server.world.deliver()
    return drain(driver)


def drain(driver: Driver) -> list[Any]:
    """Returns all available elements, and leaves the driver waiting for more."""
    elements: list[Any] = []
    while more := driver.read_elements():
        elements += more
        driver.send(1, CONTINUE)
    return elements
