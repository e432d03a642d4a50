"""Small Python programs that stand in for a user's terminal and phone."""

from __future__ import annotations

# Runs a shell command at a terminal, and accepts the default answer to each question.
TERMINAL_SCRIPT = """
import os, pty, sys
def read(terminal):
    output = os.read(terminal, 65536)
    if b"[y/n]" in output.lower():
        os.write(terminal, b"\\n")
    return output
sys.exit(os.waitstatus_to_exitcode(pty.spawn(["bash", "-ec", sys.argv[1]], read)))
"""

# Accepts heartbeats, and appends each notification to a file.
WEBHOOK_SCRIPT = """
import http.server, sys
class Hook(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()
    def do_POST(self):
        with open(sys.argv[1], "ab") as file:
            file.write(self.rfile.read(int(self.headers["content-length"])) + b"\\n")
        self.do_GET()
http.server.HTTPServer(("", 8090), Hook).serve_forever()
"""
