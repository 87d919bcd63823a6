//! Passes a request to the group that owns its tenant, and verifies the response.
//!
//! A request goes to a second gateway only if it has an idempotency key, or certainly did not reach
//! the first. Otherwise it could be executed twice (rule `resend-with-key`).
//!
//! # Rule `resend-with-key`
//!
//! After a split, a waiting request goes to the other half only with a key, or if the state at the
//! end slot shows that it was not executed. Otherwise it could be executed twice.

mod table;

use crate::other_groups::{addressed, followed::Followed};
use quorate_client::{Call, SendError, TransportError};
use quorate_config::Config;
use quorate_gateway::{Limits, codes};
use quorate_proof::{
    GroupId, PolicyChain, PublicUrl, ReadKind, Shard, idempotency, public_url::FORWARDED,
    read::READ,
};
use quorate_system::locked;
use quorate_types::{Proven, Refusal, Request};
use std::{sync::Arc, time::Duration};
use table::{Attempt, Table, WAITING_MAX};
use tokio::time::Instant;

/// How much longer than the other gateway this one waits, so that its refusal can arrive.
const MARGIN: Duration = Duration::from_secs(1);

/// The refusals that a client can act on. It could mistake another for the service's response.
const PASSED_ON: [u16; 7] = [401, 409, 410, 429, 431, 503, 504];

pub(crate) struct Router {
    shard: Shard,
    is_program: bool,
    /// The authority of the first public URL.
    authority: String,
    public_urls: Vec<PublicUrl>,
    limits: Limits,
    table: Arc<Table>,
}

/// Returns how many connections the router may need.
pub(crate) fn connections(config: &Config) -> usize {
    let shards = config.pinned_chain().chains().iter().filter_map(|it| it.newest().shard()).count();
    WAITING_MAX * config.policy().shard().map_or(0, |_| shards - 1)
}

impl Router {
    /// Returns `None` unless the chain has several groups.
    pub(crate) fn start(followed: &Arc<Followed>, sockets: usize) -> Option<Self> {
        let (config, shard) = (&followed.config, followed.config.policy().shard()?);
        Some(Self {
            shard: shard.clone(),
            is_program: config.instance().is_some(),
            authority: config
                .public_urls()
                .first()
                .map_or(&config.file().name, |it| &it.authority)
                .clone(),
            public_urls: config.public_urls().to_vec(),
            limits: config.file().limits.clone(),
            table: Table::start(followed.clone(), sockets),
        })
    }

    pub(crate) fn route(&self, request: &Request) -> Result<Option<GroupId>, Refusal> {
        let tenant = self.shard.rule.check(request, self.is_program)?;
        Ok(self
            .table
            .followed
            .policies()
            .for_tenant(&tenant)
            .map(PolicyChain::group)
            .filter(|it| *it != self.shard.group))
    }

    pub(crate) fn last_error(&self, group: &str) -> Option<String> {
        locked(&self.table.get(GroupId::parse(group)?)?.error).clone()
    }

    pub(crate) async fn forward(
        &self,
        group: GroupId,
        request: Request,
        hops: u8,
        read: Option<ReadKind>,
    ) -> Result<Proven, Refusal> {
        let mut refusal =
            codes::GROUP_DOWN.refusal(format!("no gateway of {group} can be reached"));
        // The group may have split since the request was routed.
        let gateways =
            self.table.get(group).or_else(|| self.table.get(self.route(&request).ok()??));
        let Some(gateways) = gateways.as_deref() else { return Err(refusal) };
        let full = |_| codes::OVERLOADED.refusal(format!("too many requests wait for {group}"));
        let _waiting = gateways.waiting.try_acquire().map_err(full)?;
        let has_key = request.field(idempotency::HEADER).is_some();
        let (started, limit) =
            (Instant::now(), self.limits.certify_timeout_for(request.body.len()) + MARGIN);
        let url = request.field(FORWARDED).and_then(PublicUrl::of_forwarded);
        let mut call =
            Call::from_request(request, url.as_ref().map_or(&self.authority, |it| &it.authority));
        call.fields.extend(read.map(|kind| (READ.to_owned(), kind.to_string())));
        let order = locked(&gateways.order).clone();
        for (number, endpoint) in order.iter().enumerate() {
            let Some(left) = limit.checked_sub(started.elapsed()) else { break };
            // A gateway that hangs leaves time for the next.
            let left = if has_key && number == 0 && order.len() > 1 { left / 2 } else { left };
            let mut attempt = Attempt { gateways, endpoint, started: Some(Instant::now()) };
            let result = gateways
                .client
                .forward(endpoint, addressed(&call, endpoint, &self.public_urls), hops, left)
                .await;
            attempt.started = None;
            let error = match result {
                Ok(proven) => {
                    *locked(&gateways.error) = None;
                    self.table.followed.store().await;
                    return Ok(proven);
                }
                Err(error) => error,
            };
            gateways.note_failure(endpoint, &error);
            let Some(next) = refusal_for(group, &error) else { continue };
            // Once the request may have been executed, no later refusal may suggest otherwise.
            if !matches!(refusal.status, 502 | 504) {
                refusal = next;
            }
            if !has_key {
                break;
            }
        }
        Err(refusal)
    }
}

/// Returns what a client is told of a failed attempt, unless the request never left. It omits the
/// other gateway's text, which nothing proves.
fn refusal_for(group: GroupId, error: &SendError) -> Option<Refusal> {
    use TransportError::{Authorities, Connect, Handshake, Untrusted};
    let uncertain =
        |what: &str| format!("a gateway of {group} {what}; the request may have been executed");
    Some(match error {
        SendError::Unsendable(_)
        | SendError::Transport(Connect(_) | Authorities(_) | Untrusted(_) | Handshake(_)) => {
            return None;
        }
        SendError::Transport(_) => codes::GROUP_SILENT.refusal(uncertain("did not respond")),
        SendError::NotVerified(_) => codes::GROUP_FAILED
            .refusal(uncertain(&format!("gave no valid proof ({})", error.code()))),
        SendError::Refused(refused) if error.code() == "front-end" => codes::GROUP_FAILED
            .refusal(uncertain(&format!("is behind a front end that answered {}", refused.status))),
        SendError::Refused(refused) => {
            // These promise that nothing was executed, which only this gateway can know.
            let known = codes::explain(&refused.code)
                .filter(|it| ![codes::GROUP_DOWN, codes::OVERLOADED].contains(it))
                .map(|it| it.name);
            let known = known.or((refused.code == "replay-differs").then_some("replay-differs"));
            let detail = uncertain(&format!(
                "refused with {} {}",
                refused.status,
                known.unwrap_or("and an unknown code")
            ));
            match PASSED_ON.contains(&refused.status) {
                true => Refusal {
                    retry_after_s: refused.retry_after_s.map(|it| it.min(10)),
                    ..Refusal::new(
                        refused.status,
                        known.unwrap_or(codes::GROUP_FAILED.name),
                        detail,
                    )
                },
                false => codes::GROUP_FAILED.refusal(detail),
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_public_gateway_is_the_host_and_still_learns_the_clients() {
        let (method, path, query, body) = Default::default();
        let call = Call { method, path, query, fields: vec![("host".into(), "a".into())], body };
        let urls = [PublicUrl::parse("http://b:81").unwrap()];
        let fields =
            |to| addressed(&call, &quorate_client::Endpoint::parse(to).unwrap(), &urls).fields;
        assert_eq!(
            fields("b:81"),
            [(quorate_gateway::CLIENT_HOST.into(), "a".into()), ("host".into(), "b:81".into())]
        );
        assert_eq!(fields("c:81"), call.fields);
    }
}
