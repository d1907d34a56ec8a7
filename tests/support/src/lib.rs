//! What the tests of several crates share. The product's crates have it as a dev-dependency.

pub mod shape;
pub mod skip;
