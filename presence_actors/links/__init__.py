"""Carries MessagePack frames over TCP between actors and between zones.

Start with `hub.LinkHub`, the interface for a process. `link.LinkMachine` implements the protocol
without I/O, and the other modules connect it to sockets. `tls` encrypts a connection below the
protocol, with the files that `certificates` loads and `authority` issues.

No payload may be delivered before the peer has authenticated, and sending must never block.
tests/unit/links and tests/integration/links check both.
"""
