"""The protocols of stock Phoenix and Supabase clients, which keep state per connection.

Start with `dialog`, then read `phoenix` or `supabase`. A dialog tracks its `channels` and reads the
client's `claims`. `frames`, `presence` and `broadcasts` have the formats.
"""
