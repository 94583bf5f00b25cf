"""`import rewinddb` extends the driver in either import order, and the server does not import the driver."""

import subprocess
import sys

import pytest


def run(code):
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    "imports",
    [
        "import rewinddb; from rethinkdb import r",
        "from rethinkdb import r; import rewinddb",
        "import rewinddb; r = rewinddb.r",
        "from rewinddb import extend, r; extend()",
        "import rewinddb.driver_methods; from rethinkdb import r",
    ],
)
def test_driver_is_extended(imports):
    assert run(f"{imports}\nprint(r.db('shop').table('orders').backup().__class__.__name__, callable(r.restore))") == (
        "FunCall True\n"
    )


SLOW = ("cronsim", "logging.config", "pycurl", "rethinkdb", "yaml", "zoneinfo")
LATE = (
    "rewinddb.backup.images.retirement",
    "rewinddb.backup.recovery.restore.index_jobs",
    "rewinddb.history.undo.undo_runner",
    "rewinddb.backup.vaults.archiving.archive_job",
)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "unwanted"),
    [
        ("app.assembly", (*SLOW, *LATE)),
        ("cli.main", ("asyncio", "msgspec", "twisted", *SLOW)),
        ("cli.backup", ("asyncio", "cryptography", "twisted", "yaml")),
        ("cli.querying.query", ("asyncio", "rewinddb.backup", "rewinddb.dump.exports", "twisted", "yaml")),
    ],
)
def test_startup_avoids_slow_optional_imports(module, unwanted):
    code = f"import sys, rewinddb.cli.main, rewinddb.{module}"
    assert run(f"{code}\nprint([name for name in {unwanted} if name in sys.modules])") == "[]\n"
