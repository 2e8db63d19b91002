"""A server that answers `-ERR` to everything but what a suite's own frame asks before and between its tests.

What passes against it proves nothing about a server, and is not counted for any.
"""

import os
import socketserver
import sys
import threading

FRAME = {
    b"HELLO": b"*4\r\n$7\r\nversion\r\n$6\r\n7.0.15\r\n$5\r\nproto\r\n:2\r\n",
    b"INFO": b"$%d\r\n%s\r\n",
    b"PING": b"+PONG\r\n",
    **{name: b"+OK\r\n" for name in (b"SELECT", b"FLUSHALL", b"FLUSHDB", b"FUNCTION", b"CLIENT")},
}
INFO = b"redis_version:7.0.15\r\nredis_mode:standalone\r\narch_bits:64\r\ncluster_enabled:0\r\nprocess_id:%d\r\n" % os.getpid()


class Silence(socketserver.StreamRequestHandler):
    def handle(self):
        while (words := self.request_words()) is not None:
            name = words[0].upper() if words else b""
            answer = FRAME.get(name, b"-ERR no\r\n")
            info = INFO + (b"module:name=ReJSON,ver=80000\r\n" if self.server.is_redis8 else b"")
            if name == b"HELLO" and words[1:2] == [b"3"] and self.server.is_redis8:
                answer = b"%1\r\n$5\r\nproto\r\n:3\r\n"
            self.wfile.write(answer % (len(info), info) if name == b"INFO" else answer)

    def request_words(self):
        line = self.rfile.readline()
        if not line:
            return None
        if not line.startswith(b"*"):
            return line.split()
        words = []
        for _ in range(int(line[1:])):
            length = self.rfile.readline()
            words.append(self.rfile.read(int(length[1:]) + 2)[:-2])
        return words


class Server(socketserver.ThreadingTCPServer):
    """`with Server() as server:` `server.port` is where it listens. With `is_redis8`, it accepts RESP3 and lists the JSON module."""
    allow_reuse_address = daemon_threads = True

    def __init__(self, is_redis8=False):
        self.is_redis8 = is_redis8
        super().__init__(("127.0.0.1", 0), Silence)
        self.port = self.server_address[1]

    def __enter__(self):
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def handle_error(self, request, client_address):
        """A client that hangs up in the middle is nothing to tell of."""
        if not isinstance(sys.exc_info()[1], (OSError, ValueError)):
            super().handle_error(request, client_address)
