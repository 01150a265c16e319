"""The gateway: holds the sessions of clients and publishes changes to subscribers."""

from presence_actors.core.gateway.machine import GatewayMachine

__all__ = ["GatewayMachine"]
