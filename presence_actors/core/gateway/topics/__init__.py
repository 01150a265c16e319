"""The gateway's copies of rooms and users, and the frames that publish them.

Start with `subscriptions`, which extends the `table` of `views`. `merging` stores changes there,
and `publishing` asks `schedule` what is due. Users go on to `statuses`, and `rooms` with their
`subscribers` to `room_frames`. Rooms leave out the users that are `invisible`. `groups` has a
`group_index` over the users of each watched group.
"""
