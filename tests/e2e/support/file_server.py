"""Serves a directory over HTTPS on a lab machine's loopback address: file_server.py PORT PEM DIRECTORY."""

import functools
import http.server
import ssl
import sys


def serve(port: str, certificate_and_key: str, directory: str) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate_and_key)
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=directory)
    with http.server.ThreadingHTTPServer(("127.0.0.1", int(port)), handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.serve_forever()


if __name__ == "__main__":
    serve(*sys.argv[1:])
