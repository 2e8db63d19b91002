"""TCP ports for tests that run at the same time.

A block from `reserve_ports` suits a process that is told each of its ports. A Corewheel server otherwise derives its cluster, HTTP and
gRPC ports from the main one, far outside a block. `Server` then takes its port from `server.free_port`, whose range is disjoint from ours.
"""

import random
import socket

LOOPBACK = "127.0.0.1"
BLOCK_PORTS = 16
_reservations: list[socket.socket] = []


def reserve_ports() -> int:
    """The first of a block of free TCP ports. A UDP socket keeps concurrent tests from taking it while its server is down."""
    for first in random.SystemRandom().sample(range(10_000, 19_000, BLOCK_PORTS), 200):
        reservation = socket.socket(type=socket.SOCK_DGRAM)
        try:
            reservation.bind((LOOPBACK, first))
            for port in range(first, first + BLOCK_PORTS):
                socket.create_server((LOOPBACK, port)).close()
        except OSError:
            reservation.close()
            continue
        _reservations.append(reservation)
        return first
    raise RuntimeError("no free ports")
