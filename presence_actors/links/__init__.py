"""Carries MessagePack frames over TCP between actors and between zones.

Start with `hub.LinkHub`, the interface for a process. `link.LinkMachine` implements the protocol
without I/O, with a `handshake` that proves the `cluster_secret`. `connection` drives it from a
socket, through any injected `faults`. `tls` encrypts a connection below the protocol, with the
files that `certificates` loads and `authority` issues. `inquiries` carries operators' questions.

No payload may be delivered before the peer has authenticated, and sending must never block.
tests/unit/links and tests/integration/links check both.
"""
