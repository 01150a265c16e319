"""The webhooks that a replica sends to app servers.

Start with `notifications`, which decides when a user's status is due. It reads her rows through
`user_rows`, and has `ledger` number each notification. `farewells` has the last one of a forgotten
user. `delivery` repeats a webhook until it is accepted, and knows nothing of what it delivers.
"""
