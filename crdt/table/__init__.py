"""How a map stores its rows in memory.

Start with `entries`, which keeps the columns of `row_table`, the `indexes` and the `change_log` in
step. `merging` stores a whole batch in them.

A map may hold millions of rows. A dict of objects would be larger, and need a scan for each repair.
A merge mostly waits for memory, so compiling it would gain little, and the fields that it compares
share a cache line. The price is a pause whenever the columns grow. A program that knows its size
can avoid that with `capacity`; in a cluster, more shards keep each pause short.
"""
