//! What stewards report: incidents, plans and rehearsals to people, and the state of the remediations to the judge.

pub(crate) mod judge;
pub mod node_incident;
pub mod plan;
pub mod rehearsal;
