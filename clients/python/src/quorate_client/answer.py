"""Judges a response: it is a refusal, it has a valid proof or receipt, or it is not verified."""

from __future__ import annotations

import email.utils
import json
import math
import re
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

from .as_sent import INCIDENTAL_HINT, Tolerance, check_as_sent, covered_values, without_incidental
from .errors import FRONT_END, KEY_REUSED, NOT_FINAL, Inconclusive, Refused, refusal, reporting_key
from .read import READ_PROOF, ReadVerdict, has_read_proof, verify_read
from .receipt import Promise, members_of, salt_of_receipt, verify_live_receipt, without_final
from .request import Redirect, key_of, waits_for_final, with_other_key_form
from .verifier import (
    RESPONSE_FIELDS,
    Headers,
    NotVerified,
    Policy,
    Request,
    Response,
    Verdict,
    check_floor,
    coverage_of,
    every,
    has_content,
    number,
    overlaps,
    owner_of,
    required,
    sized,
    verify,
)

ANSWER_PATH = re.compile(rb"/\.well-known/quorate-layer2/answer/[0-9a-f]{32}")
ENTRY_HEADERS = [b"quorate-" + name for name in b"index epoch time state salt".split()]
PROBLEM_BYTES_MAX = 1 << 16
DEFAULT_TOLERANCE = Tolerance()
# After these errors, another policy might accept the response.
SIGNER_CODES = "log-signature-missing", "origin-differs", "quorum-missing", "receipt-stranger"
# A gateway can earn these proven refusals with a copy of a request that was executed.
INCONCLUSIVE = {
    401: ["signature-wrong", "signature-outside-window"],
    409: ["answered-before"],
    422: [KEY_REUSED],
    503: ["replay-table-full", "layer2-behind", "forced-queue-full"],
}
# Only layer 2 proves its refusal of a malformed request.
MALFORMED = {
    400: [
        "request-method", "request-path", "request-query", "field-uncovered", "field-repeated",
        "field-value", "key-form", "key-too-long", "key-too-short",
    ],
    414: ["target-too-long"],
    431: ["fields-too-long"],
}


@dataclass
class Exchange:
    """A request, its response, and who signed them. `verdict.verified` is False for a promise."""

    verdict: Verdict | Promise
    request: Request
    response: Response  # as it was received, including headers that nothing covers
    servers: list[str]  # the servers that were given, starting with the one that responded
    first_key: bytes | None = field(default=None, repr=False)  # the key before any redirect
    redirect: Redirect | None = None  # A driver passes it on with the request that follows.
    floor: int = 0  # the lowest entry that the caller accepts, also in a later final receipt
    policy: Policy | None = field(default=None, repr=False, compare=False)  # the newest known chain

    @property
    def retry_key(self) -> bytes | None:
        """The key with which the caller can repeat its request."""
        return self.first_key or key_of(self.request)

    @property
    def forced(self) -> str | None:
        """The path of the response, if the replicas have only queued the request."""
        location = b"".join(every(self.response.fields, b"location"))
        is_queued = self.response.status == 202 and self.verdict.place is None
        return location.decode() if is_queued and ANSWER_PATH.fullmatch(location) else None

    def with_floor(self, floor: int) -> Exchange:
        """Refuses a response from before this entry. A promise has no entry yet."""
        if isinstance(self.verdict, Verdict):
            with reporting_key(self.retry_key, may_have_executed=True):
                check_floor(self.verdict, self.response, floor)
        return replace(self, floor=floor)

    def proven_headers(self) -> Headers:
        """Returns the covered headers, those of the checked proof, and `Quorate-Verdict`."""
        if self.verdict.place is None:
            is_read = isinstance(self.verdict, ReadVerdict)
            proof = [*ENTRY_HEADERS, READ_PROOF if is_read else b"quorate-proof"]
        else:
            proof = [b"quorate-final" if self.verdict.verified else b"quorate-soft"]
        response, kept = self.response, {*RESPONSE_FIELDS, b"content-digest", *proof}
        kept.update(coverage_of(response)[1])
        headers = [(n.lower(), v.strip(b" \t")) for n, v in response.fields if n.lower() in kept]
        has_body = has_content(self.request.method, response.status)
        if has_body and not every(headers, b"content-length"):
            headers.append((b"content-length", b"%d" % len(response.body)))
        return [*headers, (b"quorate-verdict", b"verified" if self.verdict.verified else b"soft")]

    def proven_response(self) -> Response:
        """Returns the response without the headers that nothing covers. It still verifies."""
        proven = set(self.proven_headers())
        return replace(self.response, fields=[
            (name, value) for name, value in self.response.fields
            if (name.lower(), value.strip(b" \t")) in proven or name.lower() == b"quorate-covers"
        ])


def check(
    policy: Policy, request: Request, response: Response, allows_receipt: bool,
    tolerance: Tolerance = DEFAULT_TOLERANCE, is_key_generated: bool = False,
    since: int | None = None,
) -> tuple[Verdict | Promise, Request]:
    """Verifies a proof or a receipt of the request as sent. Also returns the request as covered.

    `since` is the newest epoch that was known when the request was made, by default the policy's.
    """
    # The whole request selects the part, because the response decides what is removed below.
    policy = owner_of(policy, request)
    is_receipt = allows_receipt and has_receipt(response)
    # Old signatures could fit a key that the caller chose.
    is_read = is_key_generated and not is_receipt and has_read_proof(response)
    verify_receipt = partial(verify_live_receipt, (policy.epoch or 0) if since is None else since)
    verifier = verify_receipt if is_receipt else verify_read if is_read else verify
    essential = without_incidental(request, response, tolerance)
    try:
        verdict = verifier(policy, essential, response)
    except NotVerified as error:
        if error.code == "field-unbound" and "`quorate-signer`" not in error.message:
            error.message += INCIDENTAL_HINT
        # A retry gets the first response, which covers the key in the form of the first attempt.
        request = with_other_key_form(request)
        try:
            verdict = verifier(policy, with_other_key_form(essential), response)
        except NotVerified as other:
            check_guessed_type(verifier, policy, essential, response)
            is_closer = other.code in ("field-unbound", *SIGNER_CODES) and error.code != other.code
            raise (other if is_closer else error) from None
    code = None if is_read else inconclusive_code(policy, request, response)
    if code is not None and (code != KEY_REUSED or is_key_generated):
        raise inconclusive(code, response, verdict)
    if is_key_generated:
        tolerance = replace(tolerance, accept_first_answer=False)
    if not verdict.verified:
        response = without_final(response)  # Its salt is not proven.
    salt = salt_of_receipt(response) if is_receipt else salt_of_proof(response)
    check_as_sent(policy, request, response, salt, tolerance)
    if waits_for_final(request) and not verdict.verified:
        message = "the response has only a soft receipt, but the request asked for a final one"
        raise NotVerified(NOT_FINAL, message)
    return verdict, without_incidental(request, response, tolerance, salt)


def check_guessed_type(
    verifier: Callable[[Policy, Request, Response], object],
    policy: Policy, request: Request, response: Response,
) -> None:
    """Names the cause if a response that failed verifies without its `Content-Type`."""
    headers = [it for it in response.fields if it[0].lower() != b"content-type"]
    for form in request, with_other_key_form(request):
        try:
            verifier(policy, form, replace(response, fields=headers))
        except NotVerified:
            continue
        message = (
            "the replicas agreed on this response without its Content-Type: a front end such as "
            "Caddy has guessed one, so let the service set it"
        )
        raise NotVerified("not-in-log", message) from None


def salt_of_proof(response: Response) -> bytes:
    return sized(required(response.fields, b"quorate-salt"), 16, "quorate-salt")


def inconclusive_code(policy: Policy, request: Request, response: Response) -> str | None:
    """Returns the code of a verified refusal that may answer a copy of the request."""
    status = response.status
    is_malformed = status in MALFORMED and members_of(policy.text)
    codes = MALFORMED[status] if is_malformed else INCONCLUSIVE.get(status)
    if codes is None:
        return None
    if request.method != b"HEAD":
        code = problem_in(response).get("code")
        return str(code) if code in codes else None
    # Without a body, only the headers can show that the refusal is the service's own.
    is_problem = every(response.fields, b"content-type") == [b"application/problem+json"]
    has_own_challenge = covered_values(response, b"www-authenticate") not in ([], [b"Signature"])
    if not is_problem or has_own_challenge or status == 409:  # Our 409 has `First-Answer`.
        return None
    return KEY_REUSED if status == 422 else "answer-unexpected"


def inconclusive(code: str, response: Response, verdict: Verdict | Promise) -> Inconclusive:
    message = (
        f"[{code}]: {response.status}, this refusal may answer a copy of the request, so the "
        "outcome is unknown; repeat a write only with the same idempotency key"
    )
    error = Inconclusive(message, response.status, code, retry_after_of(response))
    error.agreed_s = verdict.time // 1000 if verdict.verified else None
    return error


def retry_after_of(response: Response) -> int:
    after = b",".join(every(response.fields, b"retry-after"))
    if re.fullmatch(rb"[0-9]{1,9}", after):
        return int(after)
    try:
        date = email.utils.parsedate_tz(after.decode())
        return max(0, math.ceil(email.utils.mktime_tz(date) - time.time())) if date else 0
    except (ValueError, OverflowError, IndexError):
        return 0


def has_receipt(response: Response) -> bool:
    return any(name.lower() in (b"quorate-soft", b"quorate-final") for name, _ in response.fields)


def linked_index(response: Response) -> int | None:
    """Returns the entry whose proof must be fetched, if the response only links to it."""
    is_linked = any(b"describedby" in link for link in every(response.fields, b"link"))
    has_proof = every(response.fields, b"quorate-proof") or has_read_proof(response)
    if not is_linked or has_proof or has_receipt(response):
        return None
    return number(b",".join(every(response.fields, b"quorate-index")))


def check_linked_group(policy: Policy, request: Request, proof: bytes) -> None:
    """A link names no group, so a load balancer may take it to an honest gateway of another one."""
    owner = policy.for_request(request)
    if owner is None or owner.group_name is None:
        return
    origin = proof.partition(b"\n\n")[2].partition(b"\n")[0]
    is_of_service = origin.split(b"/")[:-2] == owner.origin.split(b"/")[:-2]
    # The owner may have split, or its parent may have been replaced.
    if is_of_service and not overlaps(origin, owner.origin):
        message = "the response's linked proof cannot be fetched: another group's gateway answered"
        raise NotVerified("proof-unavailable", message)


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
    retry_after_s = retry_after_of(response)
    if is_refusal(response):
        problem = problem_in(response)
        return refusal(response.status, str(problem["code"]), problem.get("detail"), retry_after_s)
    if is_from_front_end(response):
        return refusal(response.status, FRONT_END, "a proxy sent this error", retry_after_s)
    return None
