"""The guests of a run: a tenant whose tokens, permits, blocks and revocations keep changing.

`guests` drives its `watchers`, and the `oracle` judges each frame that they are sent.
"""
