"""Building blocks that more than one machine or driver uses.

Each module can be read on its own. Start with `reliable_stream` for the traffic between gateways
and replicas, or with `user_status` for the status that subscribers see.

Like the machines, this code does no I/O and takes the time as an argument. `placement` and
`cursors` must give the same results in every process. The tests are in `tests/unit/core/shared`.
"""
