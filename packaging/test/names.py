"""Stub DNS server on 127.0.0.1:53: resolves only from-server.example.test, to 127.0.0.1."""

import socket

KNOWN = b"\x0bfrom-server\x07example\x04test\x00"

server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))
while True:
    question, client = server.recvfrom(512)
    end = question.index(0, 12) + 5
    name, kind = question[12 : end - 4], question[end - 4 : end - 2]
    is_known, is_address = name.lower() == KNOWN, kind == b"\x00\x01"
    answer = b"\xc0\x0c\x00\x01\x00\x01\x00\x00\x00\x3c\x00\x04\x7f\x00\x00\x01" if is_known and is_address else b""
    head = question[:2] + (b"\x81\x80" if is_known else b"\x81\x83") + b"\x00\x01" + (b"\x00\x01" if answer else b"\x00\x00") + b"\x00" * 4
    server.sendto(head + question[12:end] + answer, client)
