"""distance.py HOST_LINK BRIDGE_LINK MILLISECONDS LOSS: passes frames between two links in the background, late, and drops a share of them.
Not every kernel has netem."""

import collections
import os
import random
import select
import socket
import sys
import time

SOL_PACKET, PACKET_VNET_HDR, PACKET_IGNORE_OUTGOING, ALL_PROTOCOLS = 263, 15, 23, 3


def attach(link):
    end = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ALL_PROTOCOLS))
    # The header carries offloaded checksums and segments.
    for option in (PACKET_VNET_HDR, PACKET_IGNORE_OUTGOING):
        end.setsockopt(SOL_PACKET, option, 1)
    end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 << 20)
    end.bind((link, 0))
    return end


def main(first, second, milliseconds, loss):
    ends = [attach(first), attach(second)]
    if os.fork():
        return
    for descriptor in range(3):
        os.close(descriptor)
    waiting = collections.deque()
    while True:
        for end in select.select(ends, [], [], max(0, waiting[0][0] - time.monotonic()) if waiting else None)[0]:
            frame = end.recv(1 << 17)
            if random.random() >= float(loss):
                waiting.append((time.monotonic() + int(milliseconds) / 1000, ends[end is ends[0]], frame))
        while waiting and waiting[0][0] <= time.monotonic():
            _, end, frame = waiting.popleft()
            end.send(frame)


if __name__ == "__main__":
    main(*sys.argv[1:])
