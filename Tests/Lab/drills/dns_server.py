"""dns_server.py ADDRESS ZONE: answers queries for A records in the background. Each line of ZONE has an address and a name."""

import os
import socket
import struct
import sys


def respond(query, zone):
    end = query.index(0, 12) + 5
    labels, position = [], 12
    while query[position]:
        labels.append(query[position + 1:position + 1 + query[position]].decode())
        position += query[position] + 1
    known = [address for address, name in map(str.split, zone.splitlines()) if name == ".".join(labels)]
    answers = known if query[end - 4:end - 2] == b"\0\1" else []
    header = query[:2] + struct.pack("!5H", 0x8180 if known else 0x8183, 1, len(answers), 0, 0)
    return header + query[12:end] + b"".join(struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(one) for one in answers)


def main(address, path):
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind((address, 53))
    if os.fork():
        return
    for descriptor in range(3):
        os.close(descriptor)
    while True:
        query, client = server.recvfrom(512)
        with open(path) as zone:
            server.sendto(respond(query, zone.read()), client)


if __name__ == "__main__":
    main(*sys.argv[1:])
