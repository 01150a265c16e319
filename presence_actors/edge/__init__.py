"""A gateway's I/O: sockets, HTTP and authentication around the gateway machine.

============  ===================================================================
`server`      serves everything that clients can reach, on one port
`sockets`     accepts TCP connections and upgrades them to WebSockets
`driver`      turns connections into events, and effects into writes
`http`        the HTTP API, and the routes of the web page in `page/`
`phoenix`     endpoints for stock Phoenix and Supabase clients
`auth`        verifies tokens, origins and hosts
`webhooks`    posts notifications to an app server; runs in workers, not gateways
============  ===================================================================

Start with `server.py`, then `driver/driver.py`. Decisions about presence belong in `core/gateway`,
and a slow or faulty client must not hold up other clients. See `test_slow_readers.py` and
`test_bad_clients.py` in `tests/integration/edge`.
"""
