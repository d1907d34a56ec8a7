//! The commands of `kubectl detector`. This crate builds for Linux, macOS and Windows, so it uses nothing of one system alone.
//! Agents and stewards use nothing of it. The library is internal to this repository.
//!
//! | module | has |
//! |---|---|
//! | [`cluster`] | the commands |
//! | `access` | their way to the API server: kubeconfig, proxy, OIDC, impersonation |
//! | [`kube`] | `plan` and `give-back`, which also run in a steward's pod |

mod access;
pub mod cluster;
pub mod kube;
