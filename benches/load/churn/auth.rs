//! Authentication for the soak test. Most clients use root's certificate, and one logs in with a
//! password so that the members also issue and expire tokens.

use crate::client::auth::{self, Token};
use crate::client::kv;
use crate::client::objects::{self, with_timeout};
use anyhow::{Result, ensure};
use detcd_proto::authpb::permission::Type;
use detcd_proto::etcdserverpb as pb;
use tonic::Code;
use tonic::transport::Channel;

/// Enables authentication, with a user who may only read the objects.
pub(super) async fn enable(channel: &Channel) -> Result<()> {
    auth::enable(channel, Type::Read).await
}

/// Obtains a new token, and checks that it can read an object but not a key outside its range.
pub(super) async fn log_in_and_read(channel: &Channel) -> Result<()> {
    let token = Token::log_in(channel).await?;

    for (key, expected) in [(objects::key(0), Code::Ok), ("secret".into(), Code::PermissionDenied)]
    {
        let request = token.attach(pb::RangeRequest { key, ..Default::default() });
        let outcome = with_timeout(kv(channel).range(request)).await;
        let code = outcome.map_or_else(|status| status.code(), |_| Code::Ok);
        ensure!(code == expected, "a read returned {code:?} instead of {expected:?}");
    }
    Ok(())
}
