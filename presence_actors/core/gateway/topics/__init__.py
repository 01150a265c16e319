"""The gateway's copies of rooms and users, and the frames that publish them."""
