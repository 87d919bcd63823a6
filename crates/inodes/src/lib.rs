//! Keeps the owners, modes, numbers and times that the files of an image seem to have.
//!
//! On disk, the replica's user owns every file, and numbers and times differ between machines. So
//! each instance has a [`Table`], with a [`Row`] for each file of its state and each that it has
//! changed. Services share volumes, so the replica and all of the instance's tracers share that
//! table. No program can reach it.
//!
//! - **A row is never forgotten while its file exists.** If the table cannot grow, the instance
//!   ends.
//! - **A file without an owner is *unclaimed*,** and open to all. So an upgrade locks nobody out.
//! - **Real numbers and times only tell files apart.** No program sees them.
//!
//! | module | job |
//! |---|---|
//! | `table` | locks the rows, and dates those of written files |
//! | `writes` | learns from the kernel which open files were written |
//! | `slots` | stores entries by their keys, in a file |
//! | `overlay` | finds the row of a file outside the volumes |
//! | `listed` | holds what an image says about its files |
//! | `row` | describes one file |
//! | `rights` | decides who may do what to a file, as Linux does |

mod listed;
mod overlay;
mod rights;
mod row;
mod slots;
mod table;
mod writes;

pub use listed::{ImageFiles, ListedFile};
pub use overlay::Overlay;
pub use rights::{Access, Actor, FileCapabilities, Rights, SET_GROUP, SET_USER};
pub use row::{FileKey, Nanos, RealFile, Row, number_of};
pub use table::{Locked, Table};
