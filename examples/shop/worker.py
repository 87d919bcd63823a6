"""Confirms each order that has an address by mail."""

import os
import signal
import smtplib
import sys
import time
from email.message import EmailMessage

import psycopg

WAITING = "SELECT id, item, email FROM orders WHERE email <> '' AND NOT is_confirmed ORDER BY id"


def confirm(number, item, address):
    mail = EmailMessage()
    mail["From"], mail["To"] = "orders@shop.example", address
    mail["Subject"] = f"Your order {number}"
    mail.set_content(f"Thank you for ordering {item}.")
    with smtplib.SMTP(os.environ["SMTP_HOST"], 25, "shop.example") as server:
        server.send_message(mail)


# The first process of a container ignores a signal for which it has no handler.
signal.signal(signal.SIGTERM, lambda number, frame: sys.exit())

db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
while True:
    for number, item, address in db.execute(WAITING).fetchall():
        try:
            confirm(number, item, address)
        except (ValueError, smtplib.SMTPException) as error:
            print(f"order {number} gets no mail: {error}", flush=True)
        db.execute("UPDATE orders SET is_confirmed = true WHERE id = %s", (number,))
    time.sleep(2)
