"""Keeps users' records in SQLite files, one per worker (docs/internals/file-format.md).

Start with `driver`, which performs a worker's disk effects in a thread. `worker_disk` finds and
repairs the files of a data folder, and `record_file` opens one. `tables` has the format and its
versions. `moving` takes a file to another machine, and `other_zones` finds those that nobody reads.

`core.replica.persistence` decides what is saved, and when.

The tests are in `tests/unit/storage`.
"""
