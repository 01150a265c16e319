"""The laboratory: tools that test, measure and show the service, each with its command.

`sim` checks invariants under random faults. `experiments` compares strategies under partitions.
`bench` measures a cluster under load, `capacity` sizes one, and `demo` shows one. Neither the
service nor the client needs any of them.
"""
