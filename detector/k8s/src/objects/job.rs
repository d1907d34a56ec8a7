//! What a Job does when one of its pods is lost.

/// A Job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Job {
    /// Whether its work goes on only when a lost pod has ended. On a dead node, no pod ends by itself.
    pub awaits_pod_end: bool,
    /// Whether its controller is a custom resource, which may start it again after a failure.
    pub has_operator: bool,
    /// The number of its pods that may still be lost before it fails. None: a lost pod does not count.
    pub retries: Option<u32>,
    /// The annotation by which its template asks for a fixed IP or MAC address.
    pub fixed_address: Option<Box<str>>,
}
