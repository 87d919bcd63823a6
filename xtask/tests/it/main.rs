//! Checks the repository's rules that the compiler cannot check.

mod bugs;
mod crates;
mod dashboard;
mod deploy;
mod documents;
mod engines;
mod faults;
mod guide;
mod modules;
mod replica;
mod sources;
mod tree;
mod words;
