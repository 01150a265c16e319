"""The records of the durable map. Start with `user_records`."""
