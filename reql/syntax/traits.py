"""Term traits: static properties of terms, as bit flags set in their declarations.

Other modules query traits with `registry.has_trait` instead of keeping lists of terms. A new property is a new bit.
"""

from itertools import count
from typing import Final

_bits = (1 << position for position in count())

# Effects.
WRITES_ROWS: Final = next(_bits)
ADMINISTERS: Final = next(_bits)  # changes databases, tables, indexes or permissions, or waits for them
FORBIDS_WRITES: Final = next(_bits)  # in all arguments but the first; implied by WRITES_ROWS
RUNS_ONCE: Final = next(_bits)  # has side effects, or a result that may differ if repeated
VOLATILE: Final = next(_bits)  # its value changes without a write
TAKES_GROUPED_DATA: Final = next(_bits)  # operates on grouped data as a whole, not on each group

# Which server may run it.
NEEDS_LEADER: Final = next(_bits)  # implied by WRITES_ROWS and ADMINISTERS
NEEDS_MAIN_PROCESS: Final = next(_bits)  # not in a reader process: it makes external calls or reports server state
READS_NO_ROWS: Final = next(_bits)  # reads only the metadata of its table

# Result.
RETURNS_ROWS: Final = next(_bits)  # or another non-datum value
PROPAGATES_ROWS: Final = next(_bits)  # returns rows if its first argument does
RETURNS_NON_DATUM: Final = next(_bits)
RETURNS_OBJECT: Final = next(_bits)  # or a string; never a sequence
AGGREGATES: Final = next(_bits)
NEVER_FAILS: Final = next(_bits)  # on any datums
PASSES_CHANGES: Final = next(_bits)  # its effect on a feed's rows depends only on its arguments

# Arguments.
NAMES_FIELDS: Final = next(_bits)  # reads only the named fields of its first argument
TESTS_FOR_NULL: Final = next(_bits)  # may ask only whether its first argument is null or false
RETURNS_PARTS: Final = next(_bits)  # returns unmodified parts of its first argument
TAKES_OBJECT: Final = next(_bits)  # as its first argument, or a sequence of them
ENDS_WITH_NAME: Final = next(_bits)  # a string as the last argument is a name, not data
PICKS_FIELDS: Final = next(_bits)  # the keys of a later object argument are field names
SORTS_BY_FIELD: Final = next(_bits)  # a string argument names a field that orders rows
KEEPS_RAW: Final = next(_bits)  # stores a function's raw tree, including its variable numbers

# Cost.
CHEAP: Final = next(_bits)  # no slower than reading a row
INLINABLE: Final = next(_bits)  # needs no fiber on small inputs
FINDS_ROWS: Final = next(_bits)  # looks up rows without a full table scan
BY_INDEX: Final = next(_bits)  # may look them up by a secondary index
MAY_BE_SLOW: Final = next(_bits)  # for a single row
MAY_WAIT_FOREVER: Final = next(_bits)
KEY_EXPRESSION: Final = next(_bits)  # a filter may match it to an index; it has no loop, so no step limit skips a row

# Bounds on the size of the result's JSON text.
SIZE_SCALAR: Final = next(_bits)  # no longer than a number
SIZE_OF_FIRST: Final = next(_bits)  # no longer than its first argument
SIZE_OF_ALL: Final = next(_bits)  # no longer than its arguments together
SERIALIZES: Final = next(_bits)  # serializes its first argument to a string
SIZE_UNKNOWN: Final = next(_bits)  # unbounded when serialized to a string

CHEAP_SCALAR: Final = CHEAP | INLINABLE | SIZE_SCALAR  # the usual traits of arithmetic on numbers and times

# Which arguments may differ between queries that are compiled once: literals in these places are parameters.
ALL: Final = range(1 << 30)
FIRST: Final = range(1)
NONE: Final = range(0)
