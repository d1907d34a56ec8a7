//! Kubernetes as stewards and client commands see it: objects, calls and answers. All of it is plain data, without IO.
//!
//! ```text
//!  Call ──build_request──▶ Http ──▶ API server ──▶ body ──view──▶ object ──▶ Outcome
//! ```

pub mod call;
pub mod change;
pub mod http;
pub mod objects;
pub mod pages;
pub mod read;
pub mod reply;
pub mod rights;
pub mod scope;
pub mod tries;
pub mod view;
