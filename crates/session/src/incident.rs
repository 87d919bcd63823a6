//! Reports about instances that disagree.

/// An instance's statement or reply differed from those of the others, or it gave no reply.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Incident {
    /// The instance; `None` if no f + 1 agreed, so that the faulty one is unknown.
    pub replica: Option<u16>,
    /// The request's name.
    pub request: String,
    /// The statement, or the request's method and path.
    pub about: String,
    /// A description of the difference.
    pub reason: String,
}
