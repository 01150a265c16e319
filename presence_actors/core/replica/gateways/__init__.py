"""The gateways, as a replica sees them.

`attachments` sends changes to those that are attached here. `liveness` finds the silent ones among
all gateways, wherever they are attached.
"""
