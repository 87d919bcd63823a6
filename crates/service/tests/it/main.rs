//! Tests the crate through its public interface: the map, its chunks and the built-in services.

mod cart;
mod chunks;
mod drive;
mod kv;
mod kv_model;
mod pages;
mod speed;
mod state;
