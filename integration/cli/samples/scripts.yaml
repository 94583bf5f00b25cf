# Scripts and their intended effects.
#
# Each script follows the line `pets = r.table("pets")`. That table has the keys a, b and c, with `age` 0, 1 and 2, and
# `owner` null. The effect is the exit code of `rewinddb query`, the keys afterwards and, if stated, the output.

# .run() sends a query unchanged.

explicit run:
  script: |
    pets.get("a").delete().run()
  effect: {exit: 0, keys: [b, c]}

explicit run on the connection:
  script: |
    pets.get("a").delete().run(conn, durability="soft")
  effect: {exit: 0, keys: [b, c]}

explicit run hides its failure in do:
  script: |
    print(pets.insert({"id": "a"}).do(lambda _: 7).run())
  effect: {exit: 0, keys: [a, b, c], output: "7\n"}

explicit run of a write that was handed back:
  script: |
    def shown(w):
        print(w)
        return w
    shown(pets.get("a").delete()).run()
  effect: {exit: 0, keys: [b, c]}

explicit run of a copied write:
  script: |
    import copy, pickle
    copy.deepcopy(pets.get("a").delete()).run()
    pickle.loads(pickle.dumps(pets.get("b").delete())).run()
  effect: {exit: 0, keys: [c]}

explicit run in threads:
  script: |
    from concurrent.futures import ThreadPoolExecutor
    with ThreadPoolExecutor(1) as pool:
        list(pool.map(lambda k: pets.get(k).delete().run(conn), "ab"))
  effect: {exit: 0, keys: [c]}

# A statement that is written as a query runs, and any other write is an error.

statement in a loop:
  script: |
    for k in "ab":
        pets.get(k).delete()
  effect: {exit: 0, keys: [c]}

variable as a statement:
  script: |
    w = pets.get("a").delete()
    w
  effect: {exit: 2, keys: [a, b, c]}

write that is never run:
  script: |
    w = pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

plain builder:
  script: |
    def drop(k):
        return pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

builder with and:
  script: |
    drop = lambda k: k == "a" and pets.get(k).delete()
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

builder in map:
  script: |
    def drop(k):
        print(k)
        return pets.get(k).delete()
    list(map(drop, "ab"))
  effect: {exit: 2, keys: [a, b, c]}

builder with a subscript:
  script: |
    def drop(k):
        print(k)
        return pets.get(k).delete()
    drop("a")["deleted"]
    pass
  effect: {exit: 2, keys: [a, b, c]}

property that builds:
  script: |
    class Pet:
        @property
        def removal(self):
            return pets.get("a").delete()
        def drop(self):
            return self.removal
    Pet().drop()
  effect: {exit: 2, keys: [a, b, c]}

imported builder:
  script: |
    import runpy
    with open("steps.py", "w") as file:
        file.write("def drop(t, k):\n    print(k)\n    return t.get(k).delete()\n")
    drop = runpy.run_path("steps.py")["drop"]
    for k in "ab":
        drop(pets, k)
  effect: {exit: 2, keys: [a, b, c]}

dry run with a conditional expression:
  script: |
    def apply(w, dry=True):
        return w if dry else w.run()
    apply(pets.get("a").delete())
  effect: {exit: 2, keys: [a, b, c]}

dry run inside a builder:
  script: |
    def drop(k, live=False):
        w = pets.get(k).delete()
        if live:
            w.run()
        return w
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

write that is queued:
  script: |
    queue = []
    def drop(k):
        w = pets.get(k).delete()
        queue.append(w)
        return w
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

write that is popped:
  script: |
    [pets.get("a").delete()].pop()
  effect: {exit: 2, keys: [a, b, c]}

write that is handed back:
  script: |
    def drop(k):
        print(k)
        return pets.get(k).delete()
    def shown(w):
        print(w)
        return w
    shown(drop("a"))
  effect: {exit: 2, keys: [a, b, c]}

writes that are handed over in a generator:
  script: |
    def collect(writes):
        return list(writes)
    collect(pets.get(k).delete() for k in "ab")
  effect: {exit: 2, keys: [a, b, c]}

write that is added to a parameter:
  script: |
    def drop(k, plan=[]):
        plan += [pets.get(k).delete()]
        print(k)
        return plan
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

write that is stored and extended:
  script: |
    plan = []
    def drop(k):
        w = pets.get(k).delete()
        plan.append(w)
        return w["deleted"]
    for k in "ab":
        drop(k)
  effect: {exit: 2, keys: [a, b, c]}

write that was built before the call:
  script: |
    w = pets.get("a").delete()
    def pending():
        return w
    pending()
  effect: {exit: 2, keys: [a, b, c]}

generator of writes:
  script: |
    def steps():
        yield pets.get("a").delete()
    next(steps())
  effect: {exit: 2, keys: [a, b, c]}

# Python sees the term.

is None on a row that exists:
  script: |
    row = pets.get("a")
    if row is not None:
        row.delete()
  effect: {exit: 2, keys: [a, b, c]}

is None on a missing row:
  script: |
    row = pets.get("d")
    if row is None:
        pets.insert({"id": "d"})
  effect: {exit: 2, keys: [a, b, c]}

is null on a missing row in a list:
  script: |
    rows = [pets.get("d")]
    if null is rows[0]:
        pets.insert({"id": "d"})
  effect: {exit: 2, keys: [a, b, c]}

is None on a missing field:
  script: |
    tag = pets.get("a")["tag"]
    if tag is not None:
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

is None on a null field:
  script: |
    owner = pets.get("a")["owner"]
    if owner is not None:
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

is None on the first of no rows:
  script: |
    first = pets.filter({"age": 9}).nth(0)
    if first is not None:
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

is None on a missing row behind a branch:
  script: |
    row = r.branch(True, pets.get("d"), 1)
    if row is not None:
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

is False on a false result:
  script: |
    empty = pets.is_empty()
    if empty is False:
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

is with a sentinel:
  script: |
    unset, row = object(), pets.get("d")
    if row is not unset:
        pets.get("a").delete()
  effect: {exit: 0, keys: [b, c]}

optional parameter with a missing row:
  script: |
    def drop(row=None):
        if row:
            pets.get("a").delete()
    drop(pets.get("d"))
  effect: {exit: 2, keys: [a, b, c]}

optional parameter with zero:
  script: |
    def drop(n=None):
        if n:
            pets.get("a").delete()
    drop(pets.get("a")["age"])
  effect: {exit: 2, keys: [a, b, c]}

is on a field within a query:
  script: |
    def has(field):
        return field is not None
    pets.filter(has(r.row["owner"])).delete()
  effect: {exit: 2, keys: [a, b, c]}

is on a field within a query in a condition:
  script: |
    owner = r.row["owner"]
    if pets.filter(owner is None).is_empty().run():
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

truth of a variable that is always a term:
  script: |
    row = pets.get("a")
    if row:
        pets.get("a").delete()
  effect: {exit: 2, keys: [a, b, c]}

source text in a key:
  script: |
    key = r.uuid()
    pets.insert({"id": str(key)}).run()
  effect: {exit: 2, keys: [a, b, c]}

source text in a nested value:
  script: |
    now = r.now()
    pets.insert({"id": "d", "notes": [{"text": "seen %s" % now}]})
  effect: {exit: 2, keys: [a, b, c]}

source text in a field name:
  script: |
    n = pets.count()
    pets.insert({"id": "d", "n{}".format(n): 1})
  effect: {exit: 2, keys: [a, b, c]}

source text of a field:
  script: |
    age = r.row["age"]
    pets.update({"label": f"{age} years"})
  effect: {exit: 2, keys: [a, b, c]}

source text beside its repr:
  script: |
    n = pets.count()
    pets.insert({"id": f"{n}", "query": repr(n)})
  effect: {exit: 2, keys: [a, b, c]}

source text after a test:
  script: |
    age = pets.get("b")["age"]
    if age is not None:
        pets.insert({"id": f"{age}"})
  effect: {exit: 2, keys: [a, b, c]}

source text is printed:
  script: |
    n = pets.count()
    print(f"using {n}")
    pets.insert({"id": "d", "age": n})
  effect: {exit: 2, keys: [a, b, c]}

text of a table or a number is stored:
  script: |
    five = r.expr(5)
    pets.insert({"id": "d", "note": f"{pets} {five}"})
  effect: {exit: 0, keys: [a, b, c, d]}

# A failed write that nothing reads.

failed statement:
  script: |
    pets.insert({"id": "a"})
    pets.insert({"id": "d"})
  effect: {exit: 1, keys: [a, b, c]}

failure in a variable that is never read:
  script: |
    done = pets.insert({"id": "a"}).run()
    pets.insert({"id": "d"})
  effect: {exit: 1, keys: [a, b, c]}

failure in a list:
  script: |
    done = []
    for k in "ad":
        done.append(pets.insert({"id": k}).run())
  effect: {exit: 1, keys: [a, b, c, d]}

failure in a dictionary before exit:
  script: |
    import sys
    done = {}
    done["a"] = pets.insert({"id": "a"}).run()
    sys.exit(0)
  effect: {exit: 1, keys: [a, b, c]}

failure before an exit code:
  script: |
    done = {}
    done["a"] = pets.insert({"id": "a"}).run()
    raise SystemExit(5)
  effect: {exit: 5, keys: [a, b, c]}

failure whose truth is tested:
  script: |
    if pets.insert({"id": "a"}).run():
        print("saved")
  effect: {exit: 1, keys: [a, b, c]}

failure that a function ignores:
  script: |
    def check(done):
        pass
    check(pets.insert({"id": "a"}).run())
  effect: {exit: 1, keys: [a, b, c]}

failure beside one that is read:
  script: |
    done = [pets.insert({"id": "a"}).run()]
    done += [pets.insert({"id": "a"}).run()]
    print(done[0]["errors"])
  effect: {exit: 1, keys: [a, b, c]}

failure that is printed:
  script: |
    print(pets.insert({"id": "a"}).run())
  effect: {exit: 0, keys: [a, b, c]}

failure that is caught:
  script: |
    for k in "abd":
        try:
            pets.insert({"id": k})
        except r.ReqlError:
            pass
  effect: {exit: 0, keys: [a, b, c, d]}

failure with noreply that is caught:
  script: |
    try:
        pets.insert({"id": "a"}).run(noreply=True)
    except r.ReqlError:
        pass
  effect: {exit: 0, keys: [a, b, c]}

failures that are copied:
  script: |
    import copy
    kept = [pets.insert({"id": "a"}).run().copy()]
    kept += [dict(pets.insert({"id": "a"}).run())]
    kept += [{**pets.insert({"id": "a"}).run()}]
    kept += [{} | pets.insert({"id": "a"}).run()]
    kept += [copy.deepcopy(pets.insert({"id": "a"}).run())]
  effect: {exit: 0, keys: [a, b, c]}

failures that are compared:
  script: |
    one = pets.insert({"id": "a"}).run()
    two = pets.insert({"id": "a"}).run()
    print(one == two, {} != pets.insert({"id": "a"}).run())
  effect: {exit: 0, keys: [a, b, c], output: "True True\n"}

failures that are serialized:
  script: |
    import json, pickle
    text = json.dumps(pets.insert({"id": "a"}).run())
    data = pickle.dumps(pets.insert({"id": "a"}).run())
  effect: {exit: 0, keys: [a, b, c]}

failure that is stored in a row:
  script: |
    pets.insert({"id": "d", "outcome": pets.insert({"id": "a"}).run()})
  effect: {exit: 0, keys: [a, b, c, d]}

failure that is matched:
  script: |
    match pets.insert({"id": "a"}).run():
        case {"errors": 1}:
            print("known")
  effect: {exit: 0, keys: [a, b, c], output: "known\n"}

mistake after an exit:
  script: |
    import sys
    pets.get("a").delete()
    if pets.count().run() == 2:
        sys.exit()
    print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c]}

mistake after a function that exits:
  script: |
    def finish():
        leave()
    def leave():
        raise SystemExit
    pets.get("a").delete()
    finish()
    print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c]}

mistake after a renamed exit:
  script: |
    from sys import exit as leave
    pets.get("a").delete()
    leave()
    print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c]}

mistake after continue:
  script: |
    for k in "ab":
        pets.get(k).delete()
        if k:
            continue
        print(pets.get("a") is None)
  effect: {exit: 0, keys: [c]}

mistake in an empty loop:
  script: |
    pets.get("a").delete()
    for k in []:
        print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c]}

mistake behind a short circuit:
  script: |
    pets.get("a").delete()
    False and print(pets.get("a") is None)
    later = lambda: print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c]}

mistake in a handler:
  script: |
    try:
        pets.get("a").delete()
    except r.ReqlError:
        print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c]}

name that is bound twice:
  script: |
    pets.get("a").delete()
    pets = {}
    print(pets.get("a") is None)
  effect: {exit: 0, keys: [b, c], output: "True\n"}

name that a function binds:
  script: |
    def load():
        global pets
        pets = {}
    load()
    print(pets.get("a") is None)
  effect: {exit: 0, keys: [a, b, c], output: "True\n"}

name that exec binds:
  script: |
    exec("pets = {}")
    print(pets.get("a") is None)
  effect: {exit: 0, keys: [a, b, c], output: "True\n"}

r as a loop variable:
  script: |
    print([r["id"] is None for r in [{"id": 1}]])
    for r in ["x"]:
        print(r.count("x") is None)
  effect: {exit: 0, keys: [a, b, c], output: "[False]\nFalse\n"}

tests of results:
  script: |
    row = pets.get("a").run()
    if row["owner"] is None and not pets.get("a").run().get("age"):
        pets.get("a").delete()
  effect: {exit: 0, keys: [b, c]}
