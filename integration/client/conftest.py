"""Both Python clients on the shared server, which has an empty table `tasks`."""

import pytest
from rethinkdb import r

from integration.kit.python_clients import open_client, url_of  # noqa: F401  (a fixture


@pytest.fixture
def url(server, conn):
    r.table_create("tasks").run(conn)
    return url_of(server.port)


@pytest.fixture
def client(open_client, url):  # noqa: F811
    return open_client(url)
