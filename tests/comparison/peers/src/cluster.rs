//! A running mesh of one failure detector, with what all meshes have in common.

use std::fmt::Debug;
use std::time::Duration;

use anyhow::Result;
use detector_lab::netns::Namespace;
use detector_lab::power::Cut;
use detector_lab::proc::Process;

use crate::journal::{Entry, Pairs};
use crate::sample::Sample;

/// A mesh in which one node after the other dies and returns.
pub(crate) trait Cluster: Debug {
    /// Waits until all nodes see each other as alive. Returns false if this takes longer than the limit.
    fn await_ready(&mut self, limit: Duration) -> Result<bool>;

    /// Describes what is missing until the mesh is ready.
    fn describe_missing(&mut self) -> String;

    /// The only node that the detector watches, if there is one.
    fn only_victim(&self) -> Option<u8> {
        None
    }

    /// Cuts the power of a node.
    fn cut(&mut self, victim: u8) -> Result<Cut>;

    /// Returns the times at which the death became known so far, and whether all know of it that should.
    fn poll_death(&mut self) -> Result<(Sample, bool)>;

    /// Longest time to wait until all know of a death.
    fn limit(&self) -> Duration;

    /// Boots the dead node again.
    fn heal(&mut self) -> Result<()>;

    /// Returns the number of living nodes that were declared dead since the last call.
    fn take_accused(&mut self) -> Result<usize>;

    /// The observers of each node.
    fn pairs(&self) -> Pairs;

    /// Returns the statements that no other method has read, in any order.
    fn take_entries(&mut self) -> Result<Vec<Entry>>;

    /// The port of each host at the bridge, in the order of [`Self::hosts`].
    fn ports(&self) -> Vec<String>;

    /// The first process of each host. The nodes come first, by their numbers.
    fn hosts(&self) -> Result<Vec<Process>>;

    /// The network of the bridge. Foreign packets come from there.
    fn hub(&self) -> &Namespace;

    /// Address of a node.
    fn address(&self, node: u8) -> Result<std::net::IpAddr>;
}
