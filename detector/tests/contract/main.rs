//! Users, running clusters and agents of other versions rely on these: wire bytes, texts, JSON fields and names.
//!
//! Every expectation is written out, and none is computed by the code under test. If one of these tests fails, the change breaks a promise:
//! repair the change and not the test. A new version of a format gets new expectations beside the old ones.

mod agreement;
mod chart_values;
mod command_line;
mod disks;
mod documents;
mod files;
mod gate;
mod incidents;
mod kubeconfig;
mod kubernetes;
mod layers;
mod limits;
mod losses;
mod metrics;
mod older_plugin;
mod openapi;
mod pages;
mod pauses;
mod plans;
mod platforms;
mod queries;
mod saved_files;
mod status;
mod stored;
mod stories;
mod texts;
mod wire;
