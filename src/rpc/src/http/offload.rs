//! Encodes long responses on a separate thread. A million keys take a tenth of a second or more,
//! and the current thread must send heartbeats meanwhile.

use crate::api::interceptor::LargeResponse;
use crate::http::resumed::resumed;
use detcd_server::admission::{Permit, Work};
use futures::FutureExt;
use http_body_util::BodyExt;
use hyper::Response;
use tonic::body::Body;

/// Encodes a response that is marked as long. All others are encoded when they are sent.
pub(crate) async fn encode(response: Response<Body>, permit: &Permit) -> Response<Body> {
    if response.extensions().get::<LargeResponse>().is_none() {
        return response;
    }

    let (parts, mut rest) = response.into_parts();
    // Wait in the fair queue of costly reads, and hold that slot until the encoding is done.
    let turn = permit.turn(Work::Read).await;
    let encoded = detcd_env::spawn_blocking(move || {
        let _turn = turn;
        // tonic encodes the message when the first frame is polled. That never has to wait.
        let first = rest.frame().now_or_never();
        resumed([first.flatten(), None], rest)
    });
    Response::from_parts(parts, encoded.await)
}
