"""Evaluates one expression for each connection, and answers with its value or its error."""

import errno
import os
import socket
import sys


def text(path):
    with open(path) as file:
        return file.read()


def udp():
    return socket.socket(type=socket.SOCK_DGRAM)


with socket.create_server(("", int(sys.argv[1]))) as listener:
    while True:
        client, peer = listener.accept()
        with client, client.makefile() as lines:
            if line := lines.readline():
                names = {"os": os, "socket": socket, "text": text, "udp": udp, "peer": peer}
                try:
                    answer = eval(line, names)
                except socket.gaierror as error:
                    answer = "unknown" if error.errno == socket.EAI_NONAME else error
                except OSError as error:
                    answer = errno.errorcode[error.errno]
                client.sendall(str(answer).encode())
