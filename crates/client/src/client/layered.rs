//! Sends requests to the sequencers of layer 2, and fails over between them.

use super::{Call, Client, Round, Unanswered, fetch_from, one_key, read};
use crate::{
    answer::{SendError, Unsendable},
    receipt::{Assurance, LayeredAnswer, LayeredError, NOT_LEADING, has_receipt},
    transport::{ExchangeTimeout, TransportError},
    url::Endpoint,
};
use quorate_proof::SentRequest;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The pause between two rounds while no sequencer leads. A standby's `Retry-After` has whole
/// seconds, which would lengthen every failover.
const FAILOVER_PAUSE: Duration = Duration::from_millis(100);

/// How long an attempt runs before the client asks the other sequencers whether they lead. It is
/// also the timeout of each such question.
const ASK_OTHERS_AFTER: Duration = Duration::from_secs(1);

/// The pause between two rounds of these questions.
const ASK_OTHERS_PAUSE: Duration = Duration::from_millis(250);

/// The largest status that the client reads.
const STATUS_BYTES_MAX: usize = 1 << 16;

impl Client {
    /// Whether the policy names sequencers.
    #[must_use]
    pub fn has_layer2(&self) -> bool {
        self.has_layer2
    }

    /// Like [`Self::send`], but also accepts a sequencer's receipt. **The result may be only a
    /// promise**, unless the call is [waiting for the final receipt](Call::waiting_for_final).
    ///
    /// # Errors
    /// The most relevant error of [`Self::ask_layered`]: an unverified response, or else a refusal,
    /// or else any other error. A standby's refusal comes after the other refusals.
    pub async fn send_layered(&self, call: Call) -> Result<LayeredAnswer, LayeredError> {
        if !self.has_layer2 {
            return Ok(self.send(call).await?.into());
        }
        self.call(&self.endpoints, call).await.map_err(|unanswered| self.main_error(unanswered))
    }

    /// Returns the error of a failed [`Self::call`] that says the most.
    #[must_use]
    pub fn main_error(&self, unanswered: Unanswered<LayeredError>) -> LayeredError {
        let errors = unanswered.failures.into_iter().map(|(_, error)| error);
        errors.max_by_key(relevance).unwrap_or_else(|| self.no_attempt().into())
    }

    /// Like [`Self::send_layered`], but tries the given servers, and returns every error.
    ///
    /// A write keeps one key. A proven error about its signature, its form, a full table or a
    /// generated key counts as a refusal, because another copy of the request may have been
    /// executed. Only `GET` and `HEAD` replace a generated key that a gateway has spoiled.
    ///
    /// # Errors
    /// [`Unanswered`], with the key under which the request may have been executed.
    pub async fn call(
        &self,
        endpoints: &[Endpoint],
        call: Call,
    ) -> Result<LayeredAnswer, Unanswered<LayeredError>> {
        let ask =
            |client: Self, sent| async move { client.ask_layered(&client.endpoints, sent).await };
        one_key::send(self, endpoints, call, ask).await
    }

    /// Like [`Self::ask`], but also accepts a sequencer's receipt.
    ///
    /// While a sequencer says that it does not lead, or none of several can be reached, the client
    /// repeats the request with the same `Idempotency-Key` until the deadline. It stops waiting for
    /// a failover once a server has refused permanently or sent an unacceptable response.
    ///
    /// An attempt that hangs ends as soon as another sequencer says that it leads. That claim is
    /// not trusted, so each sequencer can end only one attempt.
    ///
    /// # Errors
    /// The error of each attempt, in order. It is empty only if there was no endpoint or no time.
    pub async fn ask_layered(
        &self,
        endpoints: &[Endpoint],
        mut sent: SentRequest,
    ) -> Result<LayeredAnswer, Vec<(Endpoint, LayeredError)>> {
        if !self.has_layer2 {
            return self.ask(endpoints, sent).await.map(Into::into).map_err(|failures| {
                failures.into_iter().map(|(endpoint, error)| (endpoint, error.into())).collect()
            });
        }
        let (kind, mut forced) = (read::take_read_header(&mut sent.fields), None);
        let result = self.ask_in_turn(endpoints, sent, &mut forced).await;
        let mut answer = result.or_else(|failures| forced.ok_or(failures))?;
        read::defer_floor(kind, &mut answer);
        read::check_ordered_floor(kind, &answer).and(Ok(answer))
    }

    /// A gateway's 202 for a forced request goes into `forced` while a sequencer among the other
    /// endpoints may still give the response itself.
    async fn ask_in_turn(
        &self,
        endpoints: &[Endpoint],
        sent: SentRequest,
        forced: &mut Option<LayeredAnswer>,
    ) -> Result<LayeredAnswer, Vec<(Endpoint, LayeredError)>> {
        let (start, mut gateways) = (Instant::now(), 0);
        let remaining = || self.options.deadline.saturating_sub(start.elapsed());
        let (mut usable, mut passed_over) = (endpoints.to_vec(), Vec::new());
        let (mut round, mut may_claim) = (Round::default(), endpoints.to_vec());
        loop {
            let mut standbys = Vec::new();
            for (left, endpoint) in (1..=usable.len()).rev().zip(usable.clone()) {
                if remaining().is_zero() {
                    return Err(passed_over);
                }
                let timeout = self.attempt_timeout(sent.body.len(), remaining(), left);
                may_claim.retain(|other| usable.contains(other));
                let result = tokio::select! {
                    biased;
                    result = self.attempt_layered(&endpoint, &sent, timeout) => result,
                    error = self.wait_for_other_leader(&endpoint, &mut may_claim) => Err(error),
                };
                let error = match result {
                    Ok(answer) if usable.len() > 1 && is_forced(&answer) => {
                        usable.retain(|other| *other != endpoint);
                        gateways += 1;
                        let (elapsed, passed_over) = (start.elapsed(), Vec::new());
                        forced.get_or_insert(LayeredAnswer { elapsed, passed_over, ..answer });
                        continue;
                    }
                    Ok(answer) => {
                        let elapsed = start.elapsed();
                        return Ok(LayeredAnswer { elapsed, passed_over, ..answer });
                    }
                    Err(error) => error,
                };
                if !error.is_passing() {
                    usable.retain(|other| *other != endpoint);
                } else if error.code() == NOT_LEADING {
                    standbys.push(endpoint.clone());
                } else if let LayeredError::Send(error) = &error {
                    round.record(error);
                }
                let is_fatal = matches!(&error, LayeredError::Send(it) if it.is_request_error());
                passed_over.push((endpoint, error));
                if is_fatal {
                    return Err(passed_over);
                }
            }
            if forced.is_some() && standbys.is_empty() {
                return Err(passed_over);
            }
            let may_fail_over = !standbys.is_empty() || usable.len() > 1 && !round.reached;
            let pause = if usable.len() + gateways < endpoints.len() {
                // The leader has given its answer, so its standby is not about to take over.
                usable.retain(|endpoint| !standbys.contains(endpoint));
                round.pause(usable.len())
            } else if may_fail_over {
                round = Round::default();
                Some(FAILOVER_PAUSE)
            } else {
                round.pause(usable.len())
            };
            match pause {
                Some(pause) if pause < remaining() => sleep(pause).await,
                _ => return Err(passed_over),
            }
        }
    }

    /// Waits until one of `candidates` other than `asked` says that it leads, and removes it.
    /// Returns the error for the attempt at `asked`.
    async fn wait_for_other_leader(
        &self,
        asked: &Endpoint,
        candidates: &mut Vec<Endpoint>,
    ) -> LayeredError {
        let start = Instant::now();
        sleep(ASK_OTHERS_AFTER).await;
        loop {
            for (index, other) in candidates.iter().enumerate() {
                if other != asked && self.says_that_it_leads(other).await {
                    candidates.remove(index);
                    let waited = Duration::from_secs(start.elapsed().as_secs());
                    return SendError::from(TransportError::TimedOut(waited)).into();
                }
            }
            sleep(ASK_OTHERS_PAUSE).await;
        }
    }

    /// A replica's gateway has a status too, but without this role.
    async fn says_that_it_leads(&self, endpoint: &Endpoint) -> bool {
        let (path, timeout) = ("/.well-known/quorate/status", ASK_OTHERS_AFTER.into());
        let transport = self.transport.limited_to(STATUS_BYTES_MAX);
        fetch_from(&transport, endpoint, path, timeout).await.is_ok_and(|response| {
            let status = serde_json::from_slice::<serde_json::Value>(&response.body);
            response.status == 200 && status.is_ok_and(|it| it["role"] == "leading")
        })
    }

    /// Makes one attempt at a sequencer or a replica's gateway.
    async fn attempt_layered(
        &self,
        endpoint: &Endpoint,
        sent: &SentRequest,
        timeout: ExchangeTimeout,
    ) -> Result<LayeredAnswer, LayeredError> {
        let attempt = self.begin(endpoint, timeout);
        let exchange = self.transport.exchange(endpoint, sent, timeout);
        let mut response = exchange.await.map_err(SendError::from)?;
        let (assurance, response, first_form) = if has_receipt(&response) {
            let (assurance, first_form) = self.check_receipt(&attempt, sent, &mut response).await?;
            (assurance, response, first_form)
        } else {
            let (verdict, response, first_form) =
                self.check_proof(&attempt, sent, response).await?;
            (Assurance::Proof(verdict), response, first_form)
        };
        Ok(LayeredAnswer {
            assurance,
            sent: first_form.unwrap_or_else(|| sent.clone()),
            response,
            endpoint: endpoint.clone(),
            elapsed: Duration::ZERO,
            passed_over: Vec::new(),
        })
    }

    /// Returns the error for a request that was never attempted.
    pub(super) fn no_attempt(&self) -> SendError {
        match self.endpoints[..] {
            [] => Unsendable::Nowhere.into(),
            _ => TransportError::TimedOut(self.options.deadline).into(),
        }
    }
}

/// Whether a gateway has only queued the request.
fn is_forced(answer: &LayeredAnswer) -> bool {
    let mut headers = answer.response.fields.iter();
    matches!(answer.assurance, Assurance::Proof(_))
        && answer.response.status == 202
        && headers.any(|(name, _)| name.eq_ignore_ascii_case("location"))
}

fn relevance(error: &LayeredError) -> u8 {
    match error {
        error if error.is_unverified() => 4,
        LayeredError::Send(SendError::Refused(_)) if !error.is_passing() => 3,
        LayeredError::Send(SendError::Refused(refused)) if refused.code != NOT_LEADING => 2,
        LayeredError::Send(SendError::Refused(_)) => 1,
        _ => 0,
    }
}

#[cfg(test)]
mod tests;
