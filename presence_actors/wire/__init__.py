"""Codecs between bytes and messages, without I/O or a clock. Start with `native`.

==============  ==================================================================
`native`        the client protocol in JSON; `native_msgpack` in MessagePack
`phoenix`       the protocol of stock Phoenix clients; keeps state per connection
`supabase`      Supabase Realtime's variant of it; both build on `phoenix_*`
`event_stream`  server-sent events
`http_bodies`   bodies of HTTP requests
`peer`          the protocol between the cluster's own processes
`identifiers`   validation of topic, user and session ids
`refusals`      the error for an invalid client frame
==============  ==================================================================

Released frames must stay readable, and invalid input must raise only `FrameRefused` or
`RemoteProtocolError`. tests/unit/wire checks both, with the frames in tests/golden.
"""
