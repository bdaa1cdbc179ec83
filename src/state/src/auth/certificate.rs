//! The names in a client's certificate.

/// The names in a verified client certificate.
///
/// With `--client-cert-auth`, this is added to the extensions of every gRPC request on the
/// connection. JSON gateway requests never carry it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateName {
    /// The subject's common name, or empty if there is none.
    pub common_name: String,
    /// The URI subject alternative names, such as a SPIFFE ID.
    pub uris: Vec<String>,
}
