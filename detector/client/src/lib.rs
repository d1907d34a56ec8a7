//! The commands of `kubectl detector`. This crate builds for Linux, macOS and Windows, so it uses nothing of one system alone.
//! Agents and stewards use nothing of it. The library is internal to this repository.
//!
//! Each module is a layer, and `README.md` describes them. [`cluster`] has the subcommands.

mod access;
pub mod cluster;
mod read;
mod tell;
mod terminal;
#[cfg(test)]
mod tests;
