//! Checks the settings for layer 2.

use super::{ConfigError, ConfigFile, PROGRAM_SERVICE, invalid, is_external};
use crate::member::parse_key;
use quorate_proof::{
    ChainRules,
    receipt::{LayerMember, layer_lines, layer_members},
};
use quorate_rollup::{message::BATCH_RECORDS_MAX, thresholds::RECORD_BYTES_MAX};

/// The smallest body limit that admits every batch of a sequencer.
const BODY_BYTES_MIN: usize = (4 << 20) + (256 << 10);

// A batch holds its records, a four-byte length for each, and a signed seal.
const _: () = assert!(RECORD_BYTES_MAX + 4 * BATCH_RECORDS_MAX + 4096 <= BODY_BYTES_MIN);

/// Raises limits that would refuse a batch. A sequencer has already promised a batch's responses
/// and cannot shrink it, so one refused batch would block the chain.
pub(super) fn raise_body_limits(file: &mut ConfigFile) {
    let limits = &mut file.limits;
    for limit in [&mut limits.body_bytes_max, &mut limits.in_flight_body_bytes_max] {
        if !file.layer2.is_empty() {
            *limit = BODY_BYTES_MIN.max(*limit);
        }
    }
}

/// Parses `layer2`, and checks that the other settings allow a layer 2.
pub(super) fn parse_sequencers(file: &ConfigFile) -> Result<Vec<LayerMember>, ConfigError> {
    let sequencers = file.layer2.iter().map(|text| {
        let error = || invalid("layer2", text, "expected `NAME KEY`, such as s0 and 64 hex digits");
        let (name, key) = text.split_once(' ').ok_or_else(error)?;
        Ok(LayerMember { name: name.to_owned(), key: parse_key(key).ok_or_else(error)? })
    });
    let sequencers = sequencers.collect::<Result<Vec<_>, ConfigError>>()?;
    if sequencers.is_empty() {
        return Ok(sequencers);
    }
    if ChainRules::of_number(file.rules) != Some(ChainRules::V2) {
        return Err(invalid("rules", file.rules.to_string(), "layer 2 requires rules = 2"));
    }
    if let Some(entries) = file.instance.checkpoint_entries {
        let reason = "not allowed with layer 2, whose instances are restored from the log";
        return Err(invalid("copy.checkpoint_entries", entries.to_string(), reason));
    }
    if is_external(&file.service) && file.service != PROGRAM_SERVICE {
        let reason = "layer 2 requires a service in the binary, or `program` (--run), because \
                      sequencers must be able to restart their instances";
        return Err(invalid("service", file.service.clone(), reason));
    }
    // The list must be unchanged after a round trip through the policy's lines.
    if !layer_members(&layer_lines(&sequencers)).is_ok_and(|parsed| parsed == sequencers) {
        let reason = "expected 2 to 8 sequencers, each with its own lower-case name and valid key";
        return Err(invalid("layer2", file.layer2.join(", "), reason));
    }
    Ok(sequencers)
}
