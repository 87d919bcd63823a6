//! The rules of the house that a compiler does not know.

mod bugs;
mod crates;
mod dashboard;
mod deploy;
mod documents;
mod engines;
mod faults;
mod modules;
mod replica;
mod sources;
mod tree;
