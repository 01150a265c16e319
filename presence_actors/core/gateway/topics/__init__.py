"""The gateway's copies of rooms and users, and the frames that publish them.

Start with `subscriptions`, which merges and publishes. It extends the `table` of `views`, and asks
`schedule` what is due. Users go on to `statuses`, and `rooms` with their `subscribers` to
`room_frames`. Rooms leave out the users that are `invisible`.
"""
