"""Verifies layer 2's receipts: `verify_receipt` and the rest of `quorate_client.receipt`."""

from quorate_checkout import public_names

globals().update(public_names("verifier", "receipt"))
