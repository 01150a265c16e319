"""Recognises what goes wrong when a key is put into an environment variable.

Any long text is a valid secret, and the service may have the very same. So a slip explains an error
or causes a warning, but is no reason to refuse a key. `js/server/keys.js` has the same list.
"""

import re
from typing import Final

_SLIPS: Final = {
    rb"""(["']).*\1$""": "has quotes around it; remove them",
    rb".*\\n": r"has \n in place of a line break; write a real one, or none at the end",
    rb"\$[({A-Z_]": "begins with a $ that was not expanded; give the key itself",
    rb"\S+\.(key|pem)$|/(etc|run|var)/": "looks like the name of a file; give the file's content",
    rb"LS0tLS1CRUdJT": "is PEM in base64; decode it",
    rb"MC4CAQAw|MIG.AgEAM|MII...IBADAN": "is PEM without BEGIN and END; add those lines",
    rb"whsec_[^\r\n]*whsec_": "has several keys on one line; give each a line of its own",
}
#: Random bytes could match by chance.
_TEXT: Final = re.compile(rb"[\t\n\r -~]*")


def slip_in(key: bytes) -> str | None:
    """Return what seems wrong with a secret, and the remedy. The text has no part of the secret.

    >>> slip_in(b"'0123'"), slip_in(b"0123")
    ('has quotes around it; remove them', None)
    """
    if not _TEXT.fullmatch(key):
        return None
    found = (slip for form, slip in _SLIPS.items() if re.match(form, key.strip(), re.DOTALL))
    return next(found, None)


def slip_in_token_key(key: bytes) -> str | None:
    """Do what `slip_in` does, for the key that signs tokens. A private key in PEM has none."""
    if key.startswith(b"whsec_"):
        return "looks like the webhook key; give the key of tokens"
    return None if b"-----BEGIN " in key else slip_in(key)
