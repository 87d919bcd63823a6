"""`POST /N` sends N mails of 2 kB, each to its own recipient."""

import itertools
import smtplib
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

NUMBERS = itertools.count()


class Mailer(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        with smtplib.SMTP("mail", 25, "shop") as server:
            for number in itertools.islice(NUMBERS, int(self.path[1:])):
                text = "Subject: News\n\n" + ("x" * 70 + "\n") * 28
                server.sendmail("shop@tea.example", f"user{number}@tea.example", text)
        self.send_response(204)
        self.end_headers()


HTTPServer(("127.0.0.1", int(sys.argv[1])), Mailer).serve_forever()
