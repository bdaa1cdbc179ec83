//! A keep-alive stream that ends without a response says nothing about the lease.

use detcd_client::{Client, Config};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;

#[tokio::test]
async fn clean_stream_end_is_an_outage_rather_than_a_lost_lease() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (warnings, mut received) = mpsc::unbounded_channel();
    let config = Config {
        on_warning: Arc::new(move |warning| drop(warnings.send(warning.to_string()))),
        ..Config::default().with_endpoint(&listener.local_addr().unwrap().to_string())
    };
    tokio::spawn(async move {
        let (socket, _) = listener.accept().await.unwrap();
        let service =
            service_fn(|_| async { Ok::<_, Infallible>(Status::ok("").into_http::<Body>()) });
        http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(socket), service)
            .await
    });

    // The renewal is retried until the command timeout.
    let error = Client::connect(config).await.unwrap().renew_lease(1).await.unwrap_err();
    assert!(error.is_outage(), "{error}");
    assert!(received.try_recv().unwrap().contains("without a response"));
}
