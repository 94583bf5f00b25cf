"""MongoDB, as a replica set of one, which keeps a log. The variable MONGO_BIN names the directory of its programs."""

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from bson import json_util
from pymongo import IndexModel, MongoClient

from benchmarks.other_databases.system import HOST, System
from benchmarks.other_databases.tickets import FIRST_TENTH, INDEXED, LONG_MINUTES
from integration.kit.clusters import free_port
from integration.kit.waiting import wait_until

LONG_BILLING: Final = {"queue": "billing", "minutes": {"$gt": LONG_MINUTES}}
INDEXES: Final = [IndexModel(field) for field in INDEXED]


class MongoDB(System):
    def _program(self, name: str) -> Path:
        return Path(os.environ["MONGO_BIN"], name)

    def _tool(self, name: str, *words: object, port: int = 0) -> None:
        self.command(self._program(name), f"--host={HOST}:{port or self.port}", *words)

    def _serve(self, directory: str, port: int, *flags: str) -> MongoClient[Any]:
        flags = (f"--dbpath={directory}", f"--port={port}", "--wiredTigerCacheSizeGB=1", "--nounixsocket", *flags)
        self.server(self._program("mongod"), f"--bind_ip={HOST}", *flags)
        client: MongoClient[Any] = MongoClient(f"mongodb://{HOST}:{port}/?directConnection=true&journal=true")
        client.server_info()  # waits for the server
        return client

    def _last_write(self) -> Any:
        return self._client.admin.command("hello")["lastWrite"]["opTime"]["ts"]

    def start(self) -> None:
        (self.folder / "data").mkdir()
        self._client = self._serve("data", self.port, "--replSet=bench")
        self._client.admin.command(
            "replSetInitiate", {"_id": "bench", "members": [{"_id": 1, "host": f"{HOST}:{self.port}"}]}
        )
        wait_until(lambda: self._client.is_primary, "a primary")
        self._tickets = self._client.desk.tickets

    def settle(self) -> None:
        self._client.admin.command("fsync")

    def import_csv(self) -> None:
        self._tool(
            "mongoimport", "--db=sheet", "--collection=tickets", "--type=csv", "--headerline", self.tickets.csv_file
        )

    def import_json(self) -> None:
        self._tool("mongoimport", "--db=desk", "--collection=tickets", self.tickets.json_file)

    def build_indexes(self) -> None:
        self._tickets.create_indexes(INDEXES)

    def count(self, database: str) -> int:
        return self._client[database].tickets.count_documents({})

    def drop(self, database: str) -> None:
        self._client.drop_database(database)

    def get(self, key: str) -> dict[str, Any]:
        return self._tickets.find_one(key)

    def of_account(self, account: str) -> list[Any]:
        return self._tickets.find({"account": account}).to_list()

    def count_long_billing(self) -> int:
        return self._tickets.count_documents(LONG_BILLING)

    def minutes_by_queue(self) -> list[int]:
        groups = self._tickets.aggregate([{"$group": {"_id": "$queue", "minutes": {"$sum": "$minutes"}}}])
        return [group["minutes"] for group in groups]

    def insert(self, row: dict[str, Any]) -> None:
        self._tickets.insert_one(row)

    def revise(self, key: str | None) -> int:
        update = (
            partial(self._tickets.update_many, {}) if key is None else partial(self._tickets.update_one, {"_id": key})
        )
        return update({"$inc": {"revision": 1}}).modified_count

    def dump(self) -> None:
        self._tool("mongodump", "--db=desk", "--archive=desk.gz", "--gzip")

    def restore_dump(self) -> None:
        self._tool("mongorestore", "--archive=desk.gz", "--gzip", "--nsFrom=desk.tickets", "--nsTo=again.tickets")

    def delete_restored(self) -> int:
        return self._client.again.tickets.delete_many({}).deleted_count

    def get_from_branch(self, key: str) -> dict[str, Any]:
        copy = self._client.spare.tickets
        copy.create_indexes(INDEXES)  # `$out` builds those of the collection that it replaces
        self._tickets.aggregate([{"$out": {"db": "spare", "coll": "tickets"}}])
        return copy.find_one(key)

    def prepare_backup(self) -> None:
        self.drop("spare")

    def back_up(self) -> None:
        """The free edition has no online backup, so this blocks writes and copies the files."""
        self._client.admin.command("fsync", lock=True)
        self._backed_up = self._last_write()
        self.command("cp", "--archive", "data", "base")
        self.command("sync", "--file-system", "base")
        self._client.admin.command("fsyncUnlock")

    def set_in_first_tenth(self, field: str, text: str) -> None:
        self._tickets.update_many({"_id": {"$lt": FIRST_TENTH}}, {"$set": {field: text}})

    def mark_target(self) -> None:
        self._target = self._last_write()

    def archive(self) -> None:
        wanted = json_util.dumps({"ns": "desk.tickets", "ts": {"$gt": self._backed_up, "$lte": self._target}})
        self._tool("mongodump", "--db=local", "--collection=oplog.rs", f"--query={wanted}", "--out=archive")

    def count_long_billing_at_target(self) -> int:
        """A snapshot read, which reaches back five minutes."""
        snapshot = {"level": "snapshot", "atClusterTime": self._target}
        stages = [{"$match": LONG_BILLING}, {"$count": "rows"}]
        reply = self._client.desk.command("aggregate", "tickets", pipeline=stages, cursor={}, readConcern=snapshot)
        return reply["cursor"]["firstBatch"][0]["rows"]

    def recover(self) -> Callable[[], int]:
        self.command("cp", "--archive", "base", "recovered")
        (self.folder / "nothing").mkdir()
        client = self._serve("recovered", port := free_port())
        self._tool("mongorestore", "--oplogReplay", "--oplogFile=archive/local/oplog.rs.bson", "nothing", port=port)
        return partial(client.desk.tickets.count_documents, LONG_BILLING)
