"""The names of the planner's rewrites."""

from enum import StrEnum


class Rule(StrEnum):
    """The rewrites, each with the condition under which it is exact. Profiles show their values."""

    EMPTY_FILTER = "empty filter"
    """Drops a filter that is constantly true or `{}`, if its input is stored rows, which are objects."""

    FIELD_DEFAULT = "field default"
    """Compares `x` in place of `x.default(d)`. Missing and null values remain candidates unless `d` fails the test."""

    CONDITION_DEFAULT = "condition default"
    """Requires `c` in place of `c.default(d)`, if `d` is false or null."""

    NOT_EQUAL = "not equal"
    """Reads the keys on both sides of a value. A missing value fails `!=`, and so is no candidate either."""

    HAS_FIELDS = "required field"
    """Leaves out the rows in which a field of `has_fields` is missing or null."""

    VALUE_LIST = "value list"
    """Unites the keys of a list or of an `or`, if every alternative restricts the same subject."""

    PREFIX = "prefix"
    """Turns `match` into a range, if every match begins with the same literal text at the start of the string."""

    PRIMARY_KEYS = "primary keys"
    """Reads rows by key, if the filters allow only a list of primary keys."""

    PRIMARY_RANGE = "primary range"
    """Bounds the scan by the lowest and highest primary key that the filters allow."""

    INDEX_KEYS = "index keys"
    """Reads keys and ranges of an index whose function is the restricted subject."""

    ELEMENT = "array element"
    """Reads a multi index for `contains`, if the value has a key."""

    COMPOUND = "compound prefix"
    """Reads an index on an array of subjects, if the first of them is restricted."""

    OMITTED_ROWS = "omitted rows"
    """Adds the rows that an index omits if they may be in the result. The state that is read must list them."""

    UNION = "index union"
    """Unites the candidates of an `or` from one state, if every alternative has an index."""

    INDEX_BOUNDS = "index bounds"
    """Bounds an index scan by filters on its function, unless it is a multi index. Its input has no omitted rows."""

    REORDER = "reorder by index"
    """Sorts the candidates of another index by their entries in the scanned index, unless that is a multi index."""

    FILTER_BEFORE_SORT = "filter before sort"
    """Lets deterministic filters that directly follow a sort skip its input. The sort is stable."""

    FILTER_BEFORE_STEP = "filter before step"
    """Tests a filter, or its comparisons, before steps without effects that keep the compared fields as they are."""

    FILTER_BEFORE_JOIN = "filter before join"
    """Tests the comparisons of a filter on the left row before the join."""

    LIMIT_BEFORE_STEP = "limit before step"
    """Applies steps that map each row to one row, and have no effects, only to the needed rows of a sort."""

    UNSORTED_COUNT = "count without sort"
    """Drops a sort whose rows are only filtered and counted, if it is by field names, which cannot fail."""

    PRIMARY_ORDER = "primary order"
    """Stops a scan after the needed rows, if the first sort key is the primary key, which has no ties."""

    INDEX_ORDER = "index order"
    """Reads an index on the first sort key up to the last needed row, and then the rest of that row's tie."""

    COMPOUND_ORDER = "compound order"
    """The same in a compound index, if each subject before the sort key has one value."""

    SORT_KEYS = "sort keys"
    """Reads only the needed part of a tie, if the next components are the next sort keys, in either direction."""

    CURSOR = "keyset cursor"
    """Starts a sorted read at the lowest or highest entry that any alternative of a required `or` allows."""

    NO_PARTNER = "no partner"
    """Reads no right row, if the left value is no primary key, or the predicate is false for the left row alone."""

    JOIN_LOOKUP = "join lookup"
    """Looks up the right rows of a join on an equality, if the left value has a key and no right row would fail."""
