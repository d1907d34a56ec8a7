//! What the daemon and the client both need around their IO. It builds for Linux, macOS and Windows.

// The way to an API server.
pub mod credential_plugin;
pub mod exchange;
pub mod kubeconfig;
pub mod operator;
pub mod runtime;
pub mod tls;

// Files that people write or save, and text that is safe for a terminal.
pub mod bounded;
pub mod encoding;
pub mod saved_file;
pub mod text;
pub mod yaml;

// Findings and notes that hosts and commands both know.
pub mod crash;
pub mod diagnosis;
