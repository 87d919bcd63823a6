//! A call's options, which are headers of its fetch's response. Verifiers ignore them.

use super::sender::ReceiverReply;
use quorate_types::Response;

/// What the service asks for one call.
#[derive(Clone, Debug, Default)]
pub struct CallOptions {
    retried: Vec<u16>,
    also_final: Vec<u16>,
    quotes_key: bool,
}

impl CallOptions {
    /// Reads the options. The error is public, so it quotes no value.
    pub fn of(fetched: &Response) -> Result<Self, String> {
        let quotes_key = match fetched.field("call-key") {
            None => false,
            Some(form) if form.eq_ignore_ascii_case("quoted") => true,
            Some(_) => return Err("the header `call-key` can only be `quoted`".to_owned()),
        };
        Ok(Self {
            retried: statuses(fetched, "call-retry")?,
            also_final: statuses(fetched, "call-final")?,
            quotes_key,
        })
    }

    /// The call's `Idempotency-Key`. Quotes are never the default, or a call would arrive under two
    /// keys during an upgrade.
    pub(crate) fn key(&self, id: &str) -> String {
        if self.quotes_key { format!("\"{id}\"") } else { id.to_owned() }
    }

    /// Whether a response may be an observation. Otherwise, the call is sent again.
    pub(super) fn is_final(&self, reply: &ReceiverReply) -> bool {
        let status = reply.status;
        let is_usual = match status {
            408 | 409 | 425 | 429 => false,
            200..400 => true,
            400..500 => reply.retry_after.is_none(),
            _ => false,
        };
        (is_usual || self.also_final.contains(&status)) && !self.retried.contains(&status)
    }
}

fn statuses(fetched: &Response, name: &str) -> Result<Vec<u16>, String> {
    let values = fetched
        .fields
        .iter()
        .filter(|(field, _)| field == name)
        .flat_map(|(_, list)| list.split(','));
    let parse = |text: &str| text.parse().ok().filter(|status| (200..600).contains(status));
    let statuses: Option<_> =
        values.map(str::trim).filter(|text| !text.is_empty()).map(parse).collect();
    statuses.ok_or_else(|| format!("the header `{name}` must list statuses, as in `401, 407`"))
}
