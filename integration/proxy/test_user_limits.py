"""Connections of users in a running server: listed, closed, limited, and ended with their user."""

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlDriverError, ReqlError

from integration.kit.readers import wait_for_readers
from integration.kit.waiting import wait_until

SYSTEM = r.db("rethinkdb")
USERS = SYSTEM.table("users")
CONNECTIONS = SYSTEM.table("connections")


def is_over(connection):
    try:
        r.expr(1).run(connection)
    except ReqlDriverError:
        return True
    return False


@pytest.mark.not_deployed("each member counts its own connections")
@pytest.mark.parametrize("readers", [0, 1])
def test_connections_of_users(start, readers):
    server = start("--readers", str(readers))
    conn = server.connect()
    if readers:
        wait_for_readers(server, readers)
    limits = {"max_connections": 4, "max_query_seconds": 1}
    USERS.insert({"id": "bob", "password": "pw", **limits}).run(conn)

    def log_in():
        return r.connect(port=server.port, user="bob", password="pw")

    his = [log_in() for _ in range(4)]
    own = CONNECTIONS.filter({"user": "bob"})
    wait_until(lambda: own.count().run(conn) == 4, "all are listed")
    if not readers:  # readers learn each other's counts only after a second
        with pytest.raises(ReqlDriverError, match="max_connections"):
            log_in()
    with pytest.raises(ReqlError, match="max_query_seconds"):
        r.range(1_000_000_000).sum().run(his[0])
    ports = own["client_port"].run(conn)
    assert len(set(ports)) == 4
    own.filter({"client_port": his[1]._instance._socket._socket.getsockname()[1]}).delete().run(conn)
    wait_until(lambda: is_over(his[1]), "it is closed")
    assert not is_over(his[2])
    USERS.get("bob").delete().run(conn)
    USERS.insert({"id": "bob", "password": "pw"}).run(conn)
    wait_until(lambda: is_over(his[2]) and is_over(his[3]), "they end with their user")
    assert not is_over(log_in())
