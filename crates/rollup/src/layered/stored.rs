//! Stores the state of layer 2 in the replicated map.

use crate::{
    chain::ChainPoint,
    keys::{KeyTable, KeyWindow, SignedKey},
    layer::{LayerState, Upgrade},
    units::Position,
};
use quorate_service::State;
use quorate_types::{Index, Request, Wire};

/// Longer than any key that the built-in services derive from a client's request.
const PADDING_BYTES: usize = 1025;

/// The limit for decoding a value. It is generous, because only this module writes them.
const BYTES_MAX: usize = 16 << 20;

/// Returns the map key of one of layer 2's items.
pub(super) fn name(item: &str) -> Vec<u8> {
    let mut name = vec![0; PADDING_BYTES];
    name.extend_from_slice(b"quorate-layer2/");
    name.extend_from_slice(item.as_bytes());
    name
}

pub(super) fn request_name(entry: Index) -> Vec<u8> {
    name(&format!("forced/{entry}"))
}

fn block_name(number: u64) -> Vec<u8> {
    name(&format!("keys/{number}"))
}

fn signed_name(number: u64) -> Vec<u8> {
    name(&format!("signed/{number}"))
}

/// Loads the layer's state, or returns the initial state.
pub(super) fn load_layer(state: &State) -> LayerState {
    let leaving = load(state, "leaving").unwrap_or_default();
    LayerState {
        upgraded: load(state, "upgraded"),
        leaving,
        ..load(state, "layer").unwrap_or_default()
    }
}

pub(super) fn load<T: Wire>(state: &State, item: &str) -> Option<T> {
    T::from_wire(state.get(name(item))?, BYTES_MAX).ok()
}

/// Returns the next position of a replicated map.
pub fn next_position(state: &State) -> Position {
    Position(load_layer(state).next)
}

/// Returns the forced requests that wait in a replicated map.
pub fn waiting_requests(state: &State) -> Vec<(Index, Request)> {
    let request = |entry: Index| {
        let bytes = state.get(request_name(entry))?;
        Some((entry, Request::from_wire(bytes, bytes.len()).ok()?))
    };
    load_layer(state).waiting.iter().filter_map(|forced| request(forced.entry)).collect()
}

/// The parts of a replicated map from which a sequencer continues.
pub(crate) struct SplitState {
    pub(crate) point: ChainPoint,
    pub(crate) upgrade: Option<Upgrade>,
    pub(crate) keys: KeyTable,
    /// The map without the layer's items.
    pub(crate) service: State,
}

/// Separates the layer's items from the service's.
pub(crate) fn split(mut state: State, window: KeyWindow) -> SplitState {
    let layer = load_layer(&state);
    let keys = load_keys(&state, window, &layer);
    let prefix = name("");
    let own = state.iter().filter(|(key, _)| key.starts_with(&prefix));
    for key in own.map(|(key, _)| key.to_vec()).collect::<Vec<_>>() {
        state.delete(key);
    }
    let point = ChainPoint { next: Position(layer.next), chain: layer.chain, time: layer.time };
    SplitState { point, upgrade: layer.upgraded.map(|it| it.upgrade), keys, service: state }
}

/// Returns the first block that is still stored once the positions before `next` are filled.
fn first_block(window: KeyWindow, next: u64) -> u64 {
    window.first_at(next) / window.block_size()
}

/// Loads the key table.
pub(super) fn load_keys(state: &State, window: KeyWindow, layer: &LayerState) -> KeyTable {
    let (size, first) = (window.block_size(), first_block(window, layer.next));
    let mut keys = KeyTable::starting_at(window, first);
    let end = layer.next.div_ceil(size);
    for block in (first..end).filter_map(|number| state.get(block_name(number))) {
        keys.load(block);
    }
    let from = layer.upgraded.map_or(u64::MAX, |upgraded| upgraded.signed_from / size);
    for block in (from..end).filter_map(|number| state.get(signed_name(number))) {
        keys.signed.load(Vec::<SignedKey>::from_wire(block, BYTES_MAX).unwrap_or_default());
    }
    keys.signed.forget_expired(layer.time);
    keys
}

/// Stores the layer's state, and the keys that were added since position `before`.
pub(super) fn save(state: &mut State, layer: &mut LayerState, before: u64, keys: &mut KeyTable) {
    state.put(name("layer"), layer.to_wire());
    if layer.leaving.is_empty() {
        state.delete(name("leaving"));
    } else {
        state.put(name("leaving"), layer.leaving.to_wire());
    }
    if layer.next != before {
        save_keys(state, layer, before, keys);
        save_signed(state, layer, before, keys);
    }
    if let Some(upgraded) = layer.upgraded {
        state.put(name("upgraded"), upgraded.to_wire());
    }
}

fn save_signed(state: &mut State, layer: &mut LayerState, before: u64, keys: &mut KeyTable) {
    let Some(upgraded) = &mut layer.upgraded else { return };
    let size = keys.window.block_size();
    keys.signed.forget_expired(layer.time);
    let from = keys.signed.first_position().unwrap_or(layer.next);
    for number in std::mem::replace(&mut upgraded.signed_from, from) / size..from / size {
        state.delete(signed_name(number));
    }
    for number in before.max(from) / size..layer.next.div_ceil(size) {
        let block = keys.signed.within(number * size..(number + 1) * size);
        if !block.is_empty() {
            state.put(signed_name(number), block.to_wire());
        }
    }
}

fn save_keys(state: &mut State, layer: &LayerState, before: u64, keys: &KeyTable) {
    let window = keys.window;
    let first = keys.first_block().max(before / window.block_size());
    for number in first..layer.next.div_ceil(window.block_size()) {
        state.put(block_name(number), keys.block(number));
    }
    for number in first_block(window, before)..first_block(window, layer.next) {
        state.delete(block_name(number));
    }
}
