"""The query planner: finds the rows of filters, sorts and joins through indexes, with the result of the scan.

    predicate ──conditions──► comparisons ──key_sets──► keys ──rules, sort_rules──► plans ──scans──► reads

Invariant: a plan only skips rows. It returns all that can be in the result, in the order of the scan, and the query's
filters and sorts still run on them, unless a sorted read has done their work. `rewrites.Rule` lists the rewrites.
A row that any plan would skip raises no error in the others either (`row_tests`).
"""
