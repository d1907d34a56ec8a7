//! What we read and write has the fields of k8s-openapi. A misspelt field would cause no error: our decoders give it a
//! default, and the API server drops it.

mod decoders;
pub(crate) mod writes;
