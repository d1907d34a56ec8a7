//! This machine: its directories and packages, and how long commands run and report on it.

pub(crate) mod background;
pub(crate) mod debian;
pub(crate) mod machine;
pub(crate) mod stages;
pub(crate) mod steps;
pub(crate) mod workspace;
