//! A run's result, trace and diagram.
//!
//! | file | contents |
//! |---|---|
//! | [`outcome`] | the result of a run |
//! | [`journal`], [`describe`], [`diagram`] | traces and sequence diagrams |

pub mod describe;
pub mod diagram;
pub mod journal;
pub mod outcome;
