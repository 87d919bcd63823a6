//! Tells the kinds of configuration file apart by their keys.

/// The kind of a configuration file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FileKind {
    /// A `quorate.toml` that is not clearly a sequencer's.
    Replica,
    /// A `quorate.toml` with `sequencer` in place of `replica`.
    Sequencer,
    /// A `sequencer.toml`.
    SequencerToml,
    /// None of these.
    Unknown,
}

impl FileKind {
    /// Returns the kind even of a file with a mistake, so that the right parser reports it.
    pub(crate) fn of(text: &str) -> Self {
        let keys = top_level_keys(text);
        let has = |names: &[&str]| keys.iter().any(|key| names.contains(&key.as_str()));
        if has(&["sequencer"]) && !has(&["replica"]) {
            Self::Sequencer
        } else if has(&["chain", "genesis_ms"]) {
            Self::Replica
        } else if has(&["member", "link", "peer"]) {
            Self::SequencerToml
        } else {
            Self::Unknown
        }
    }

    pub(crate) fn is_sequencer(self) -> bool {
        matches!(self, Self::Sequencer | Self::SequencerToml)
    }
}

/// Returns the keys outside all tables. In a text that is not TOML, it looks for `KEY =` lines.
fn top_level_keys(text: &str) -> Vec<String> {
    if let Ok(table) = text.parse::<toml::Table>() {
        return table.keys().cloned().collect();
    }
    let lines = text.lines().take_while(|line| !line.starts_with('['));
    lines.filter_map(|line| Some(line.split_once('=')?.0.trim().to_owned())).collect()
}
