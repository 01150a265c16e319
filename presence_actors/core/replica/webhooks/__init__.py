"""The webhooks that a replica sends to app servers. `sender` connects both kinds to the replica.

* `notifications` decides when a user's status is due. It reads her rows through `user_rows`, and
  has `ledger` number each notification. `farewells` has the last one of a forgotten user.
* `triggers` decides when a trigger fires. It asks `absences` whether its user is gone.

`delivery` repeats a webhook until it is accepted, and knows nothing of what it delivers.
"""
