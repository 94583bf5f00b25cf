"""Applies the events of a change stream to dictionaries, and rejects those that do not fit."""


def clone(tables):
    return {name: dict(rows) for name, rows in tables.items()}


def apply(tables, event):
    name = event.get("table")
    match event["type"]:
        case "reset":
            tables.clear()
        case "create_table":
            assert name not in tables
            tables[name] = {}
        case "rename_table":
            assert event["to"] not in tables
            tables[event["to"]] = tables.pop(name)
        case "drop_table":
            del tables[name]
        case "put":
            tables[name][event["key"]] = event["new_val"]
        case "delete":
            tables[name].pop(event["key"], None)
        case kind:
            assert kind == "commit" or (kind == "alter_table" and name in tables)
