//! Reads that replicas answer without ordering them.

use super::{
    Call, Client, Unanswered,
    one_key::{self, Verified},
};
use crate::{
    answer::{NotVerified, SendError, proven, proven_by},
    receipt::{Assurance, LayeredAnswer, LayeredError},
    transport::ExchangeTimeout,
    url::Endpoint,
};
use quorate_proof::{
    Policy, ReadKind, ReadQuorum, ReadVerdict, ReceivedResponse, SentRequest, Strict, Verdict,
    check_as_sent, idempotency,
    read::{READ, READ_PROOF, has_read_proof},
    verify_read,
};
use quorate_types::{Index, Proven};
use std::time::{Duration, Instant};

/// The verified answer to a read.
#[derive(Clone, Debug)]
pub enum ReadAnswer {
    /// It was not ordered, and no log holds it.
    Read(Box<ProvenRead>),
    /// It was ordered like any other request, which is at least as new.
    Ordered(Box<LayeredAnswer>),
}

/// A response with a verified read proof.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ProvenRead {
    /// What the proof says.
    pub verdict: ReadVerdict,
    /// The request that the proof covers.
    pub sent: SentRequest,
    /// The response as it was received.
    pub response: ReceivedResponse,
    /// The gateway that answered.
    pub endpoint: Endpoint,
    /// The time for all attempts.
    pub elapsed: Duration,
    /// The attempts that failed before.
    pub passed_over: Vec<(Endpoint, LayeredError)>,
}

impl ProvenRead {
    /// Returns the parts of the response that the proof covers, with the proof.
    #[must_use]
    pub fn proven(&self) -> Option<Proven> {
        proven_by(&self.response, READ_PROOF, self.verdict.facts)
    }
}

pub(super) enum AnyVerdict {
    Read(ReadVerdict),
    Ordered(Verdict),
}

impl AnyVerdict {
    pub(super) fn proven(&self, response: &ReceivedResponse) -> Option<Proven> {
        match self {
            Self::Read(verdict) => proven_by(response, READ_PROOF, verdict.facts),
            Self::Ordered(verdict) => proven(response, verdict),
        }
    }
}

impl Client {
    /// Like [`Self::call`], but asks the replicas not to order a `GET` or `HEAD`. They may order it
    /// anyway. A call that is signed, has a body or brings its own key is always ordered.
    ///
    /// If the call has the header `Quorate-Read`, the answer satisfies both that and `kind`.
    ///
    /// # Errors
    /// As for [`Self::call`]. An entry below the one that was asked for gives `index-differs`.
    pub async fn read(
        &self,
        endpoints: &[Endpoint],
        mut call: Call,
        kind: ReadKind,
    ) -> Result<ReadAnswer, Unanswered<LayeredError>> {
        let named = take_read_header(&mut call.fields).unwrap_or(kind);
        let floor = Some(ReadKind::After(kind.floor().max(named.floor())));
        let mut answer = self.read_or_order(endpoints, call, kind.stronger(named)).await?;
        let (checked, sent) = match &answer {
            ReadAnswer::Read(it) => {
                let checked = check_floor(floor, &it.sent, &it.response, it.verdict.facts.index);
                (checked.map_err(|error| vec![(it.endpoint.clone(), error.into())]), &it.sent)
            }
            ReadAnswer::Ordered(it) => (check_ordered_floor(floor, &**it), &it.sent),
        };
        checked.map_err(|failures| Unanswered::of(sent, failures))?;
        if let ReadAnswer::Ordered(answer) = &mut answer {
            defer_floor(floor, answer);
        }
        Ok(answer)
    }

    async fn read_or_order(
        &self,
        endpoints: &[Endpoint],
        call: Call,
        kind: ReadKind,
    ) -> Result<ReadAnswer, Unanswered<LayeredError>> {
        let start = Instant::now();
        if let Some(sent) = self.prepare_read(&call, kind) {
            let request = &sent;
            let attempt = |endpoint, timeout| async move {
                self.attempt_read(&endpoint, request, timeout).await
            };
            let widen = |errors: Vec<(_, SendError)>| {
                errors.into_iter().map(|it| (it.0, it.1.into())).collect()
            };
            let ((verdict, response, executed), endpoint, errors) =
                match self.first_success(endpoints, 0, attempt).await {
                    Ok(success) => success,
                    Err(errors) => {
                        let unanswered = Unanswered::of(&sent, widen(errors));
                        return self.follow_up(endpoints, call, unanswered).await;
                    }
                };
            let (sent, elapsed, passed_over) =
                (executed.unwrap_or(sent), start.elapsed(), widen(errors));
            match verdict {
                AnyVerdict::Read(verdict) => {
                    return Ok(ReadAnswer::Read(
                        ProvenRead { verdict, sent, response, endpoint, elapsed, passed_over }
                            .into(),
                    ));
                }
                // A gateway has spoiled the key, which an ordinary call gets around.
                _ if one_key::proven_refusal(&sent, &response, false).is_some() => {}
                _ if one_key::asks_for_new_key(&sent, &response) => {}
                AnyVerdict::Ordered(verdict) => {
                    let assurance = Assurance::Proof(verdict);
                    return Ok(ReadAnswer::Ordered(
                        LayeredAnswer { assurance, sent, response, endpoint, elapsed, passed_over }
                            .into(),
                    ));
                }
            }
        }
        Ok(ReadAnswer::Ordered(self.call(endpoints, call).await?.into()))
    }

    /// An ordinary call gets around a spoiled key, and waits for a read that a gateway has ordered.
    async fn follow_up(
        &self,
        endpoints: &[Endpoint],
        mut call: Call,
        unanswered: Unanswered<LayeredError>,
    ) -> Result<ReadAnswer, Unanswered<LayeredError>> {
        if !one_key::is_spoiled(&unanswered.failures) {
            if self.follow_up_time.is_zero() || !one_key::may_be_running(&unanswered.failures) {
                return Err(unanswered);
            }
            call.fields.push((idempotency::HEADER.to_owned(), unanswered.key));
        }
        Ok(ReadAnswer::Ordered(self.call(endpoints, call).await?.into()))
    }

    /// Returns `None` if the call has to be ordered. Old signatures could fit the caller's own key.
    fn prepare_read(&self, call: &Call, kind: ReadKind) -> Option<SentRequest> {
        let has = |name: &str| call.fields.iter().any(|it| it.0.eq_ignore_ascii_case(name));
        let is_signed = self.signer.is_some() || has("signature");
        let is_read = matches!(call.method.as_str(), "GET" | "HEAD") && call.body.is_empty();
        let mut sent = (is_read && !is_signed && !has(idempotency::HEADER) && !has(READ))
            .then(|| self.prepare(call.clone()))?
            .ok()?;
        sent.fields.push((READ.to_owned(), kind.to_string()));
        let tree = self.policies();
        let newest = tree.as_ref().map_or(&*self.policy, |it| it.for_request(&sent).newest());
        ReadQuorum::of(newest.for_request(&sent)?)?
            .is_met(kind.is_current(), |_| true)
            .then_some(sent)
    }

    /// One attempt that accepts a read proof too, if the request asks for one.
    pub(super) async fn attempt_read(
        &self,
        endpoint: &Endpoint,
        sent: &SentRequest,
        timeout: ExchangeTimeout,
    ) -> Result<(AnyVerdict, ReceivedResponse, Option<SentRequest>), SendError> {
        let attempt = self.begin(endpoint, timeout);
        let response = self.transport.exchange(endpoint, sent, timeout).await?;
        if !has_read_proof(&response) {
            // The caller checks the floor. An entry below it is not this gateway's fault.
            let mut ordered = sent.clone();
            take_read_header(&mut ordered.fields);
            let (verdict, response, executed) =
                self.check_proof(&attempt, &ordered, response).await?;
            return Ok((AnyVerdict::Ordered(verdict), response, executed));
        }
        let check = |policy: &Policy| {
            let verify = |sent: &_, response: &_| verify_read(policy, &Strict, sent, response);
            let (verdict, executed) = self.verify_any_form(sent, &response, verify)?;
            check_as_sent(policy, sent, &response, &verdict.facts.salt, &self.tolerance)?;
            let size = verdict.facts.index.next().0;
            Ok(((verdict, executed), size))
        };
        let (verdict, executed) = self.verify_live(&attempt, (sent, &response), check).await?;
        Ok((AnyVerdict::Read(verdict), response, executed))
    }
}

/// Removes `Quorate-Read`, and returns its value. A malformed one stays, for gateways to refuse.
pub(super) fn take_read_header(headers: &mut Vec<(String, String)>) -> Option<ReadKind> {
    let kind = ReadKind::of_headers(headers).ok()??;
    headers.retain(|it| !it.0.eq_ignore_ascii_case(READ));
    Some(kind)
}

/// Refuses an ordered answer below the floor. Other gateways would give the same one. A soft
/// receipt has no entry to compare.
pub(super) fn check_ordered_floor<A: Verified>(
    kind: Option<ReadKind>,
    answer: &A,
) -> Result<(), Vec<(Endpoint, A::Error)>> {
    let (endpoint, sent, response, Some(verdict)) = answer.exchange() else { return Ok(()) };
    check_floor(kind, sent, response, verdict.facts.index)
        .map_err(|error| vec![(endpoint.clone(), error.into())])
}

/// Leaves the floor in the request of a soft answer, for whoever verifies its final receipt.
pub(super) fn defer_floor(kind: Option<ReadKind>, answer: &mut LayeredAnswer) {
    let kind = kind.filter(|it| it.floor() > Index(0) && answer.assurance.verdict().is_none());
    answer.sent.fields.extend(kind.map(|it| (READ.to_owned(), it.to_string())));
}

fn check_floor(
    kind: Option<ReadKind>,
    sent: &SentRequest,
    response: &ReceivedResponse,
    index: Index,
) -> Result<(), SendError> {
    let checked = kind.map_or(Ok(()), |it| it.check_floor(&sent.method, response, index));
    checked.map_err(|error| {
        let (sent, response) = (sent.clone(), response.clone());
        SendError::NotVerified(Box::new(NotVerified { reason: error.into(), sent, response }))
    })
}

impl Unanswered<LayeredError> {
    fn of(sent: &SentRequest, failures: Vec<(Endpoint, LayeredError)>) -> Self {
        let key = sent.fields.iter().find(|it| it.0.eq_ignore_ascii_case(idempotency::HEADER));
        Self { key: key.map(|it| it.1.clone()).unwrap_or_default(), failures }
    }
}
