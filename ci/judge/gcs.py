"""A stand-in for the part of Google Cloud Storage's XML API that backups use, with one bucket in memory. It checks no credentials."""

import contextlib
import itertools
import json
import threading
import time
from collections.abc import Iterator
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

from .ports import LOOPBACK

BUCKET = "backups"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    # Each object's content, generation and time of writing.
    objects: dict[str, tuple[bytes, int, float]] = {}
    parts: dict[str, dict[int, bytes]] = {}
    generations = itertools.count(1)
    lock = threading.Lock()

    def serve(self) -> None:
        url, body = urlsplit(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0)))
        bucket, _, name = unquote(url.path).lstrip("/").partition("/")
        with self.lock:
            if bucket == BUCKET:
                status, content = self.answer(name, dict(parse_qsl(url.query, keep_blank_values=True)), body)
            else:
                status, content = 404, b"<Error><Code>NoSuchBucket</Code></Error>"
            _, generation, written = self.objects.get(name, (b"", 0, 0))
        self.send_response_only(status)
        headers = {"ETag": f'"{generation}"', "x-goog-generation": generation, "Last-Modified": formatdate(written, usegmt=True)}
        for header, value in {**headers, "Content-Length": len(content)}.items():
            self.send_header(header, str(value))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_POST = do_DELETE = serve

    def answer(self, name: str, query: dict[str, str], body: bytes) -> tuple[int, bytes]:
        if not name:
            return 200, f"<ListBucketResult>{''.join(self.entries(query.get('prefix', '')))}</ListBucketResult>".encode()
        if "uploads" in query:
            self.parts[name] = {}
            return 200, b"<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>"
        if "partNumber" in query:
            self.parts[name][int(query["partNumber"])] = body
            return 200, b""
        if self.command == "POST":
            self.store(name, b"".join(part for _, part in sorted(self.parts.pop(name).items())))
            return 200, b"<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>"
        if self.command == "PUT":
            if self.headers.get("x-goog-if-generation-match") not in (None, str(self.objects.get(name, (b"", 0))[1])):
                return 412, b"<Error><Code>PreconditionFailed</Code></Error>"
            self.store(name, body)
            return 200, b""
        if name not in self.objects:
            return 404, b"<Error><Code>NoSuchKey</Code></Error>"
        if self.command == "GET":
            return 200, self.objects[name][0]
        del self.objects[name]
        return 204, b""

    def store(self, name: str, content: bytes) -> None:
        self.objects[name] = (content, next(self.generations), time.time())

    def entries(self, prefix: str) -> Iterator[str]:
        for name, (content, _, written) in sorted(self.objects.items()):
            if name.startswith(prefix):
                modified = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(written))
                yield f"<Contents><Key>{escape(name)}</Key><Size>{len(content)}</Size><LastModified>{modified}</LastModified></Contents>"


@contextlib.contextmanager
def gcs() -> Iterator[dict[str, str]]:
    """Yields the environment of a client."""
    with ThreadingHTTPServer((LOOPBACK, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://{LOOPBACK}:{server.server_port}"
        account = {"gcs_base_url": url, "disable_oauth": True, "client_email": "", "private_key": "", "private_key_id": ""}
        yield {"GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(account), "GOOGLE_ALLOW_HTTP": "true"}
        server.shutdown()
