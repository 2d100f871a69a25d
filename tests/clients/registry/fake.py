"""A minimal schema registry with TLS and a password: PORT DIRECTORY.

It writes each schema to DIRECTORY/ID.avsc and lists the subjects in DIRECTORY/subjects. While
DIRECTORY/refusal exists, it refuses new schemas with the HTTP status in that file.
"""

import base64
import json
import ssl
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

AUTHORIZATION = "Basic " + base64.b64encode(b"avro:registry-secret").decode()
directory = Path(sys.argv[2])
ids: dict[tuple[str, str], int] = {}


def respond(path: str, schema: str) -> tuple[int, object]:
    if not path.startswith("/api/subjects/"):
        return 404, {"error_code": 404}
    subject = path.split("/")[3]
    if path.endswith("/versions"):
        refusal = directory / "refusal"
        if refusal.exists():
            return int(refusal.read_text()), {"message": "the registry's own reason"}
        number = ids.setdefault((subject, schema), len(ids) + 1)
        (directory / f"{number}.avsc").write_text(schema, "utf-8")
        with (directory / "subjects").open("a") as subjects:
            print(subject, file=subjects)
    if (subject, schema) in ids:
        return 200, {"id": ids[subject, schema]}
    return 404, {"error_code": 40403}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.headers["Authorization"] != AUTHORIZATION:
            return self.send_error(401)
        self.reply(*respond(self.path, request["schema"]))

    def do_GET(self) -> None:
        if self.headers["Authorization"] != AUTHORIZATION:
            return self.send_error(401)
        file = directory / f"{self.path.removeprefix('/api/schemas/ids/')}.avsc"
        if not file.exists():
            return self.reply(404, {"error_code": 40403})
        self.reply(200, {"schema": file.read_text("utf-8")})

    def reply(self, status: int, response: object) -> None:
        body = json.dumps(response).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(directory / "ca.pem", directory / "key.pem")
server = HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler)
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()
