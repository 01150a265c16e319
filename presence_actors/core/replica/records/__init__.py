"""The records of the durable map: intents, last-seen times, rules and the state of webhooks.

Start with `durable`, which connects the others. Records come from gateways (`user_records`), from
files and backups (`adoption`) and from the package `webhooks`. They go when they are void
(`erasure`) or have expired (`retention`).
"""
