"""How a map stores its rows in memory (docs/internals/store.md).

Start with `entries`, which keeps the columns of `row_table`, the `indexes` and the `change_log` in
step. `merging` stores a whole batch in them.
"""
