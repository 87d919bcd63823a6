//! Keeps the versions of a program, and its data at checkpoints, on disk.
//!
//! A [`Store`] lies in a member's data folder, or in a backup. It has three parts: the [`versions`]
//! with their inputs, the kept [`states`], and the mail that waits. It also fills a program's
//! private folder from those, and takes the files back at a switch. It starts no process.
//!
//! - **A kill loses nothing.** Everything is written under another name first, and the next start
//!   removes or undoes what is unfinished. A model in the tests kills before every change.
//! - **Only [`states::KeptStates`] deletes the program's data.** Versions know nothing of states.
//! - **Damaged files are set aside,** because they may be the last copy of something. A version
//!   with rules of a later release is not damaged.
//! - **A handle changes nothing by being made,** so a command may read beside a running replica.
//!
//! | module | job |
//! |---|---|
//! | `store` | hands out the three parts |
//! | [`states`] | keeps, offers, fetches, backs up and deletes the data at checkpoints |
//! | [`versions`] | stores code by hash, with roots, images and variables |
//! | `mail_spool` | keeps the mail for the sender |
//! | `store_folder` | holds versions and states, and what is unfinished or damaged |
//! | [`files`] | recreates a program's folder, and lists, hashes and copies files |

pub mod files;
mod mail_spool;
pub mod states;
mod store;
mod store_folder;
pub mod versions;

pub use mail_spool::{MailSpool, SpooledMail};
pub use store::Store;
