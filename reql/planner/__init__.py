"""The query planner: finds the rows of filters and sorts through indexes, with the result of the table scan."""
