//! The caps that keep memory and traffic bounded when very many nodes or pods fail at once. Each leaves some work undone, so
//! each time is counted.

use std::collections::BTreeMap;

/// A cap that can leave something out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cap {
    /// The dead nodes whose connections are rejected, see [`crate::message::refusal_list::max_hosts`].
    RejectedNodes,
    /// The silent nodes that get redraws alone. It is the same number.
    RedrawnNodes,
    /// The addresses of one dead node, see [`crate::message::refusal_list::MAX_PARTS`].
    NodeAddresses,
    /// The addresses that one agent rejects or redraws for, see [`crate::refusals::MAX_REFUSED`].
    AgentAddresses,
    /// The entries of the ledger.
    LedgerEntries,
    /// The calls of a steward that have no answer yet.
    OpenCalls,
    /// The pages of one list.
    ListPages,
}

impl Cap {
    /// Those that an agent can reach.
    pub const OF_AGENTS: [Self; 3] = [Self::RejectedNodes, Self::RedrawnNodes, Self::AgentAddresses];

    /// Those that a steward can reach.
    pub const OF_STEWARDS: [Self; 6] = [
        Self::RejectedNodes,
        Self::RedrawnNodes,
        Self::NodeAddresses,
        Self::LedgerEntries,
        Self::OpenCalls,
        Self::ListPages,
    ];

    /// Its name in metrics and logs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::RejectedNodes => "rejected_nodes",
            Self::RedrawnNodes => "redrawn_nodes",
            Self::NodeAddresses => "node_addresses",
            Self::AgentAddresses => "agent_addresses",
            Self::LedgerEntries => "ledger_entries",
            Self::OpenCalls => "open_calls",
            Self::ListPages => "list_pages",
        }
    }
}

/// How often each cap has left something out since the process started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CapCounts(BTreeMap<Cap, u64>);

impl CapCounts {
    /// Counts one more time.
    pub fn note(&mut self, cap: Cap) {
        *self.0.entry(cap).or_default() += 1;
    }

    /// The count of one cap.
    #[must_use]
    pub fn get(&self, cap: Cap) -> u64 {
        self.0.get(&cap).copied().unwrap_or(0)
    }

    /// Adds the counts of another part of the process.
    #[must_use]
    pub fn and(mut self, other: &Self) -> Self {
        for (cap, count) in &other.0 {
            *self.0.entry(*cap).or_default() += count;
        }
        self
    }
}
