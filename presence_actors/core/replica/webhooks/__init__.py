"""The webhooks that a replica sends to app servers. `sender` connects all kinds to the replica.

* `notifications` decides when a user's status is due. It reads her rows through `user_rows`, and
  has `ledger` number each notification. `farewells` has the last one of a forgotten user.
* `triggers` decides when a trigger fires. `progress` keeps since when its user is gone, and reads
  her rows through `absences`. `nameless` posts those of forgotten users.
* `arrivals` posts the triggers that wait until a user is back.
* `trigger_orders` decides the orders that set and cancel a trigger.

`delivery` repeats a webhook until it is accepted, and the worker's `lanes` say when a request may
start. Neither knows what a webhook says. `attempt_log` keeps the app's answers for operators.
"""
