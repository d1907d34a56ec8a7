//! What the tests of several modules share.

pub(crate) mod answers;
pub(crate) mod fixture;
pub(crate) mod manual;
