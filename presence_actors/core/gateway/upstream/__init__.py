"""The gateway's side of its attachments to replicas."""
