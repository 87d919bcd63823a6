//! Many runs that look for a failure, and the shrinking of one.
//!
//! | file | contents |
//! |---|---|
//! | [`crash_points`] | crashes after each write, message and answer |
//! | [`minimise`] | shrinking a failing plan |
//! | [`swarm`] | running many seeds |
//! | `bugs` | searching for seeded bugs (feature `seeded-bugs`) |

#[cfg(feature = "seeded-bugs")]
pub mod bugs;
pub mod crash_points;
pub mod minimise;
pub mod swarm;
