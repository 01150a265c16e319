"""Signs tokens, permits and webhooks. Both the service and an app server's `backend` build on it.

Start with `tokens.py`. Only `key_pairs.py` may import `cryptography`, which an app server with a
shared secret need not install. Gateways verify tokens in `edge/auth`.
"""
