"""Judges a response: it is a refusal, it has a valid proof or receipt, or it is not verified."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass

from .errors import FRONT_END, NOT_FINAL, Refused, refusal
from .receipt import Promise, verify_receipt
from .request import waits_for_final, with_other_key_form
from .verifier import (
    RESPONSE_FIELDS,
    Headers,
    NotVerified,
    Policy,
    Request,
    Response,
    Verdict,
    coverage_of,
    every,
    has_content,
    number,
    verify,
)

ANSWER_PATH = re.compile(rb"/\.well-known/quorate-layer2/answer/[0-9a-f]{32}")
PROOF_HEADERS = [b"quorate-" + name for name in b"index epoch time state salt proof".split()]
PROBLEM_BYTES_MAX = 1 << 16


@dataclass
class Exchange:
    """A request, its response, and who signed them. `verdict.verified` is False for a promise."""

    verdict: Verdict | Promise
    request: Request
    response: Response  # as it was received, including headers that nothing covers
    servers: list[str]  # the servers that were given, starting with the one that responded

    @property
    def forced(self) -> str | None:
        """The path of the response, if the replicas have only queued the request."""
        location = b"".join(every(self.response.fields, b"location"))
        is_queued = self.response.status == 202 and self.verdict.place is None
        return location.decode() if is_queued and ANSWER_PATH.fullmatch(location) else None

    def proven_headers(self) -> Headers:
        """Returns the covered headers, those of the checked proof, and `Quorate-Verdict`."""
        if self.verdict.place is None:
            proof = PROOF_HEADERS
        else:
            proof = [b"quorate-final" if self.verdict.verified else b"quorate-soft"]
        response, kept = self.response, {*RESPONSE_FIELDS, b"content-digest", *proof}
        kept.update(coverage_of(response)[1])
        headers = [(n.lower(), v.strip(b" \t")) for n, v in response.fields if n.lower() in kept]
        has_body = has_content(self.request.method, response.status)
        if has_body and not every(headers, b"content-length"):
            headers.append((b"content-length", b"%d" % len(response.body)))
        return [*headers, (b"quorate-verdict", b"verified" if self.verdict.verified else b"soft")]


def check(
    policy: Policy, request: Request, response: Response, allows_receipt: bool
) -> tuple[Verdict | Promise, Request]:
    """Verifies a proof or a receipt. Also returns the request as it is covered."""
    verifier = verify_receipt if allows_receipt and has_receipt(response) else verify
    try:
        verdict = verifier(policy, request, response)
    except NotVerified as error:
        # A retry gets the first response, which covers the key in the form of the first attempt.
        request = with_other_key_form(request)
        try:
            verdict = verifier(policy, request, response)
        except NotVerified:
            raise error from None
    if waits_for_final(request) and not verdict.verified:
        message = "the response has only a soft receipt, but the request asked for a final one"
        raise NotVerified(NOT_FINAL, message)
    return verdict, request


def has_receipt(response: Response) -> bool:
    return any(name.lower() in (b"quorate-soft", b"quorate-final") for name, _ in response.fields)


def linked_index(response: Response) -> int | None:
    """Returns the entry whose proof must be fetched, if the response only links to it."""
    is_linked = any(b"describedby" in link for link in every(response.fields, b"link"))
    if not is_linked or every(response.fields, b"quorate-proof") or has_receipt(response):
        return None
    return number(b",".join(every(response.fields, b"quorate-index")))


def problem_in(response: Response) -> dict[str, object]:
    """Returns the members of a problem document (RFC 9457). Any other body has none."""
    try:
        problem = json.loads(response.body) if len(response.body) <= PROBLEM_BYTES_MAX else None
    except (ValueError, RecursionError):
        return {}
    return problem if isinstance(problem, dict) else {}


def is_refusal(response: Response) -> bool:
    """Returns whether the response is a problem document that is marked as unproven."""
    if response.status < 400 or every(response.fields, b"quorate-index") or has_receipt(response):
        return False
    problem = problem_in(response)
    return problem.get("proven") is False and isinstance(problem.get("code"), str)


def is_from_front_end(response: Response) -> bool:
    is_ours = any(name.lower().startswith(b"quorate-") for name, _ in response.fields)
    return response.status >= 400 and not is_ours


def refusal_in(response: Response) -> Refused | None:
    """Returns the error if a gateway, or a proxy in front of it, refused the request."""
    after = b",".join(every(response.fields, b"retry-after"))
    retry_after_s = int(after) if re.fullmatch(rb"[0-9]{1,9}", after) else 0
    if is_refusal(response):
        problem = problem_in(response)
        return refusal(response.status, str(problem["code"]), problem.get("detail"), retry_after_s)
    if is_from_front_end(response):
        return refusal(response.status, FRONT_END, "a proxy sent this error", retry_after_s)
    return None
