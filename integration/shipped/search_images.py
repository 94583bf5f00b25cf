"""Both targets of deploy/Dockerfile, run as operators run them."""

import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from integration.kit.waiting import wait_until
from integration.shipped.podman import Podman

pytestmark = pytest.mark.timeout(3600)

RESTRICTED = "--cap-drop=ALL", "--security-opt=no-new-privileges"
LOGIN = "--env=REWINDDB_PASSWORD=a long password", "--env=REWINDDB_CLIENT_PASSWORD_FILE=/tmp/password"
USERS = {"default": (), "any": ("--user=12345:12345",)}


@pytest.fixture(scope="module")
def podman():
    """Podman limits the length of its paths, and the layers need a disk."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder, closing(Podman(Path(folder))) as podman:
        podman.import_base()
        podman.build("rewinddb")
        podman.build("rethinkdb", "--target=rethinkdb")
        yield podman


def assert_orphans_are_reaped(container):
    assert "42" in container("rewinddb", "branch", "run", "--", "rewinddb", "query", 'r.js("6 * 7")')
    wait_until(lambda: not container.zombies(), "the end of all zombies")


@pytest.mark.parametrize("user", USERS)
def test_vault_on_a_volume_outlasts_the_container_and_its_data(podman, user):
    def start(data):
        volumes = f"--volume={data}-{user}:/data", f"--volume=vault-{user}:/vault"
        container = podman.start("rewinddb", *RESTRICTED, *USERS[user], *LOGIN, *volumes)
        container("sh", "-c", 'echo "$REWINDDB_PASSWORD" > /tmp/password')
        return container

    container = start("first")
    container("rewinddb", "query", 'r.table_create("t"); r.table("t").insert({"id": "kept"})')
    assert "will be deleted" not in container("rewinddb", "vault", "add", "main", "file:///vault")
    container("rewinddb", "backup")
    assert_orphans_are_reaped(container)
    container.remove()

    container = start("second")
    container("rewinddb", "drill", "--vault", "file:///vault")
    container.remove()
    container = start("first")
    assert "kept" in container("rewinddb", "query", 'r.table("t")')
    container.remove()


@pytest.mark.parametrize("user", USERS)
def test_drop_in_image_passes_a_health_check_and_warns_of_a_vault_in_its_own_files(podman, user):
    container = podman.start("rethinkdb", *RESTRICTED, *USERS[user])
    check = "exit(0 if r.db('rethinkdb').table('server_status').count().run() == {} else 1)\n"
    assert [container.attempt("rethinkdb", "repl", stdin=check.format(count)).returncode for count in (1, 2)] == [0, 1]
    container("curl", "--fail", "http://127.0.0.1:8080/health/ready")

    warning = "The vault main is in the container's own files, and will be deleted with the container. Mount a volume"
    assert warning in container("rewinddb", "vault", "add", "main", "file:///var/tmp/backups")
    container("rewinddb", "backup")
    status = container.attempt("rewinddb", "status")
    assert status.returncode == 1 and f"Critical: {warning}" in status.stdout + status.stderr
    assert_orphans_are_reaped(container)
    container.remove()


@pytest.mark.parametrize("image", ["rewinddb", "rethinkdb"])
def test_private_volume_of_another_user_is_refused_with_a_message(podman, tmp_path, image):
    (volume := tmp_path / "volume").mkdir(mode=0o700)
    options = podman.isolated(*RESTRICTED, *USERS["any"], *LOGIN, f"--volume={volume}:/data")
    done = podman.attempt("run", "--rm", *options, image)
    assert done.returncode and "Permission denied" in done.stderr and "Traceback" not in done.stderr, done.stderr
