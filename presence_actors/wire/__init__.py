"""Codecs between bytes and messages, without I/O or a clock. Start with `native`.

=================  ==================================================================
`native`           the client protocol in JSON; `native_msgpack` in MessagePack
`native_messages`  the checks of each native frame, for both encodings
`stock`            the protocols of stock Phoenix and Supabase clients
`event_stream`     server-sent events
`http_bodies`      bodies of HTTP requests
`peer`             the protocol between the cluster's own processes
`validation`       the checks of ids and numbers, and the error for an invalid frame
`permit_claims`    the claims of a token that is not verified
=================  ==================================================================

Released frames must stay readable, and invalid input must raise only `FrameRefused` or
`RemoteProtocolError`. tests/unit/wire checks both, with the frames in tests/golden.
"""
