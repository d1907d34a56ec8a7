//! IO: the objects that several subcommands read, from an API server or from saved files.

pub(crate) mod api;
pub(crate) mod incident_list;
pub(crate) mod incident_parts;
pub(crate) mod installation;
pub(crate) mod listed;
pub(crate) mod platform;
pub(crate) mod saved_objects;
