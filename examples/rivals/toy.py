#!/usr/bin/env python3
"""A toy presence server and its adapter: UDP heartbeats, relayed between sites."""

import io
import json
import select
import socket
import sys
import time

PORT, BEAT_SECONDS, EXPIRY_SECONDS = 7400, 0.25, 3.0
udp = socket.socket(type=socket.SOCK_DGRAM)  # Unconnected, so a dead server raises no error.


def serve(site: int, hosts: list[str]) -> None:
    """Keep the last heartbeat of each user until it expires, and answer polls."""
    udp.bind((hosts[site], PORT))
    print(json.dumps({"ready": True, "version": "toy"}), flush=True)
    heard: dict[int, tuple[str, float]] = {}
    while True:
        data, sender = udp.recvfrom(65535)
        if data == b"poll":
            live = {user: status for user, (status, end) in heard.items() if time.monotonic() < end}
            udp.sendto(json.dumps(live).encode(), sender)
            continue
        beat = json.loads(data)
        heard[beat["user"]] = beat["status"], time.monotonic() + EXPIRY_SECONDS
        if beat["site"] == site:  # From our own device: relay it.
            for host in set(hosts) - {hosts[site]}:
                udp.sendto(data, (host, PORT))


def drive(users: int, hosts: list[str]) -> None:
    """Take orders, send the heartbeats of all devices, and poll each site."""
    orders, devices, due = io.FileIO(0), {}, 0.0  # Unbuffered, so select sees every order.
    while True:
        readable, _, _ = select.select([0, udp.fileno()], [], [], BEAT_SECONDS / 10)
        if 0 in readable:
            if (order := json.loads(orders.readline()))["do"] == "ping":
                print(json.dumps({"ready": True}), flush=True)
            else:
                devices[order["user"]] = order  # A device's heartbeat is its last order.
        if udp.fileno() in readable:
            data, (host, _) = udp.recvfrom(65535)
            site, live = hosts.index(host), json.loads(data)
            for user in range(users):
                shown = live.get(str(user), "offline")
                print(json.dumps({"site": site, "user": user, "shown": shown}), flush=True)
        if time.monotonic() >= due:
            due = time.monotonic() + BEAT_SECONDS
            for beat in devices.values():
                if beat["do"] != "crash":  # A sign-off is sent once, as the goodbye.
                    udp.sendto(json.dumps(beat).encode(), (hosts[beat["site"]], PORT))
            devices = {user: beat for user, beat in devices.items() if beat["status"] != "offline"}
            for host in hosts:
                udp.sendto(b"poll", (host, PORT))


{"serve": serve, "drive": drive}[sys.argv[1]](int(sys.argv[2]), sys.argv[3:])
