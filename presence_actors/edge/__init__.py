"""A gateway's I/O: sockets, HTTP and authentication around the gateway machine.

============  ===================================================================
`server`      serves everything that clients can reach, on one port
`routes`      the table of all routes, with their scopes, handlers and answers
`stock`       endpoints for stock Phoenix and Supabase clients
`sockets`     accepts TCP connections and upgrades them to WebSockets
`http`        the handlers of the HTTP API, and of the console in `page/`
`driver`      turns connections into events, and effects into writes
`auth`        verifies tokens, origins and hosts
`webhooks`    posts notifications to an app server; runs in workers, not gateways
============  ===================================================================

A client's frame goes from `sockets/picows_connection.py` through `driver/driver.py` to the machine,
and what the machine sends comes back through `driver/delivery.py`. An HTTP request starts in
`routes.py`.

Decisions about presence belong in `core/gateway`, and a slow or faulty client must not hold up
other clients. See `test_slow_readers.py` and `test_bad_clients.py` in `tests/integration/edge`.
"""
