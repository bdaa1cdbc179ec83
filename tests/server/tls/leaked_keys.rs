//! No chain is valid if it has a key that is known to have leaked (RUSTSEC-2026-0382). The list
//! of these keys is part of AWS-LC.

use crate::tls::ca::{Ca, Client, TIMEOUT};
use crate::tls::files::Files;
use crate::tls::members::{address_of, start_with_client_tls};
use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{PKCS_ECDSA_P384_SHA384, PublicKeyData, SignatureAlgorithm};

/// The public curve point of one of the emSign CAs that the advisory is about.
const LEAKED: &str = "BOee2cBKl3PEc15RER2oWsK9XmSrN0uA4Sy8IDjsHk8OO4EvyYWeHmevsE4vi8l/dI\
                      W6ZaqRHuik5Fti1cwD1WvmeLPDjLTck3yiRg4jhFPIkpNdKdRPkeFWBrY8ztq0aA==";

struct PublicKey(Vec<u8>);

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P384_SHA384
    }
}

/// The test has no private key, so the chain is invalid anyway, but for another reason.
#[tokio::test]
async fn certificate_with_a_leaked_key_is_rejected() {
    let files = Files::new();
    let cluster = start_with_client_tls(1, &files.client_port_flags());
    let address = address_of(&cluster.members[0].client_url);

    let key = PublicKey(BASE64_STANDARD.decode(LEAKED).unwrap());
    let leaf = Ca::new("leaked").sign(2, "alice");
    let chain = leaf.cert + &files.ca.sign_intermediate("leaked", &key);
    let client = Client::new(&files.ca, None).presenting(&chain, &leaf.key);
    harness::eventually_async(TIMEOUT, "the leak is logged", async || {
        assert!(!client.is_served(&address).await);
        cluster.log(0).unwrap().contains("has a key that is known to have leaked")
    })
    .await;
}
