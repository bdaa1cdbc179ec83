//! The names in a client's certificate.

/// The names in the certificate that a client has proved to own.
///
/// It is in the extensions of each gRPC request of the connection if `--client-cert-auth` is on.
/// Calls in JSON never carry it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateName {
    /// The common name of the subject; empty if there is none.
    pub common_name: String,
    /// The URIs among the alternative names. A SPIFFE id is one of them.
    pub uris: Vec<String>,
}
