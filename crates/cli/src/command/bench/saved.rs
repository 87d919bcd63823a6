//! Writes requests to a file for another load generator, which may be cheaper or should not spend
//! time on signing while it measures.

use super::load::Load;
use crate::Failure;
use quorate_client::Endpoint;
use quorate_proof::write_request;
use std::{
    fs::File,
    io::{self, BufWriter, Write as _},
    path::Path,
};

/// Writes `requests` requests, for each target in turn. Each is a line with its length in bytes,
/// followed by the HTTP/1.1 message.
pub(super) fn save(
    load: &Load,
    targets: &[Endpoint],
    requests: u32,
    path: &Path,
) -> Result<(), Failure> {
    let unwritable = |error| Failure::file(path, &error);
    let mut file = BufWriter::new(File::create(path).map_err(unwritable)?);
    for target in targets.iter().cycle().take(requests as usize) {
        let request = load.next_to_save().ok_or_else(|| {
            Failure::failed("request-unwritable", "the request is not valid HTTP")
        })?;
        let bytes = write_request(&request, target.authority());
        writeln!(file, "{}", bytes.len()).map_err(unwritable)?;
        file.write_all(&bytes).map_err(unwritable)?;
    }
    // Sync now, because a later write-back would disturb the measurement.
    let file = file.into_inner().map_err(io::IntoInnerError::into_error);
    file.and_then(|file| file.sync_all()).map_err(unwritable)
}
