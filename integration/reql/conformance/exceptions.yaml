# The cases that need not pass, by reason. They count as skipped.

# Queries of queries/, as FILE: QUERY. One that gives RethinkDB's answer after all fails the run.
different answer:
  RethinkDB may not find an index that was just renamed (docs/differences.md):
    - "indexes: t.index_create('a') ;; t.index_wait('a').count() ;; t.index_rename('a', 'z') ;; t.get_all(1, index='z')['id'] ;; t.get_all(1, index='a')"

# Cases of RethinkDB's suite, as FILE or FILE:LINE. They still run, since later cases may need their effects.
result ignored:
  RethinkDB 2.4.4 fails too, since newer versions of Boost end at the year 9999:
    [times/constructors.yaml:59, times/constructors.yaml:61, times/constructors.yaml:64, times/constructors.yaml:70]
  RethinkDB 2.4.4 often fails too, since a feed on the status of a new table starts with null:
    [changefeeds/point.yaml:137, changefeeds/point.yaml:143]
  it expects an unordered table in the order of RethinkDB's hash shards: [transform/fold.yaml:39]

not run:
  r.format is newer than RethinkDB 2.4.4 and its driver: [format.yaml]
  it calls a host on the internet: [timeout.yaml:32, timeout.yaml:36]
