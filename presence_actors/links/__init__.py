"""Carries MessagePack frames over TCP between actors and between zones.

Start with `hub.LinkHub`, the interface for a process. `link.LinkMachine` implements the protocol
without I/O, with a `handshake` that proves the `cluster_secret`. `connection` drives it from a
socket, through any injected `faults`. `tls` encrypts a connection below the protocol, with the
files that `certificates` loads and `authority` issues. `inquiries` carries operators' questions.

No payload may be delivered before the peer has authenticated, and sending must never block.
tests/unit/links and tests/integration/links check both.

A link must prove who is at its other end, detect silence quickly, limit its queue in bytes, never
block, and accept injected faults.

Rejected designs: Ray's calls recover slowly from a fault, and cannot connect zones. pyzmq needs
more CPU per frame in asyncio, and limits its queues only by the number of messages.

The price: we maintain a transport. On loopback or a trusted network, only the handshake is
authenticated. A round trip above 500 ms fails the handshake.
"""
