"""The decisions of the supervisor and of `Cluster`, without Ray.

The supervisor tracks its actors in `supervision`, and gets the steps of a change from `reconciler`
and `spreading`. `Cluster` checks `preconditions` and `change_rules`, and waits for `readiness`.
"""
