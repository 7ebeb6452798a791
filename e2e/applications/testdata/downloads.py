"""Downloads a small and a large file in turn, on one keep-alive connection. The fault meets the large one halfway."""

import http.client
import socket
import ssl

from trial import HOST, LAB, PORT, expect, expect_read, run


def connect():
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16384)  # the rest of a file stays at the servers
    sock.connect((HOST, PORT))
    if PORT == 443:
        # A client that only reads would never learn that the gateway with its TLS state is gone.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.SOL_TCP, socket.TCP_KEEPIDLE, 1)
        sock.setsockopt(socket.SOL_TCP, socket.TCP_KEEPINTVL, 1)
        sock.setsockopt(socket.SOL_TCP, socket.TCP_KEEPCNT, 120)
        sock = ssl.create_default_context(cafile=f"{LAB}/www.pem").wrap_socket(sock, server_hostname="web")
    web = http.client.HTTPConnection(HOST, PORT)
    web.sock, web.auto_open = sock, False
    return web


def client():
    small, large = (open(f"{LAB}/files/{name}", "rb").read() for name in ("small", "large"))
    web = connect()

    def get(name, content):
        web.request("GET", "/" + name)
        response = web.getresponse()
        expect((response.status, response.length), (200, len(content)))
        return response

    while True:
        expect_read(get("small", small), small)
        yield
        response = get("large", large)
        expect_read(response, large[:100_000])
        yield
        expect_read(response, large[100_000:])
        yield


run(client, [ssl.SSLEOFError])
