//! Builds of the product's programs, of its tests, and of the last release.

pub(crate) mod artifacts;
pub(crate) mod build;
pub(crate) mod client;
pub(crate) mod comparison;
pub(crate) mod image;
pub(crate) mod krew;
pub(crate) mod previous;
pub(crate) mod sbom;
