"""A Stripe payment and a signed webhook. See docs/tasks/outside-calls.md."""

import base64
import hmac
import time
from urllib.parse import urlencode

from quorate_client.outbox import Outbox


def charge(outbox: Outbox, invoice: str, cents: int, customer: str, method: str) -> str:
    form = urlencode({
        "amount": cents, "currency": "usd", "customer": customer, "payment_method": method,
        "confirm": "true", "off_session": "true", "metadata[invoice]": invoice,
    })
    return outbox.call(
        "stripe", "POST /payment_intents", form, context=invoice, key=invoice,
        content_type="application/x-www-form-urlencoded", headers={"Stripe-Version": "2024-06-20"},
    )


def sign_webhook(secret: str, call_id: str, body: bytes) -> dict[str, str]:
    key, now = base64.b64decode(secret.removeprefix("whsec_")), str(int(time.time()))
    signature = base64.b64encode(hmac.digest(key, f"{call_id}.{now}.".encode() + body, "sha256"))
    return {
        "webhook-id": call_id, "webhook-timestamp": now,
        "webhook-signature": f"v1,{signature.decode()}",
    }


def send_webhook(outbox: Outbox, destination: str, path: str, body: object, context: object) -> str:
    retried = [status for status in range(300, 500) if status != 410]
    return outbox.call(
        destination, f"POST {path}", body, context, retry=retried, deadline_s=3 * 86400,
    )
